/** Tests a real branch of a trait against the table of api/access/branch-rules.ts: in the API, the console and MCP. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Browser } from 'playwright-core';
import { type BranchOperation, refusal, RULES, type Trait } from '../../../../src/api/access/branch-rules.ts';
import type { Branch } from '../../../../src/api/v2/branches.ts';
import { allows, branchParams } from '../../../../src/api/v2/client-helpers.ts';
import { errorTable } from '../../../../src/base/errors.ts';
import { noChromium } from '../../../clients/programs.ts';
import { isSlowRun, slow } from '../../../extent.ts';
import { FollowedSource } from '../../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../../harness/platform.ts';
import { Agent } from '../../agents/agent.ts';
import { FollowedProject, request } from '../../follow/followed-platform.ts';
import { launchBrowser, openPage } from '../../platform/console-browser.ts';
import { attemptsOn, call, MASKS, type Subject, tomorrow } from './attempts.ts';

const SCHEMA = `CREATE TABLE orders (id bigint PRIMARY KEY, item text); INSERT INTO orders VALUES (1, 'a')`;

/** The test file of each trait. */
const FILES = {
  ...{ default: 'created', protected: 'created', expiring: 'created', masked: 'created' },
  ...{ sharded: 'created', was_sharded: 'created', followed: 'followed', physical: 'followed' },
} as const satisfies Record<Trait, string>;

const SLOW_TRAITS: readonly Trait[] = ['expiring', 'was_sharded', 'physical'];

/** The operations that are also run where they are allowed. The others change a trait, or need a prepared state. */
const PERFORMED: readonly BranchOperation[] = [
  ...(['connect', 'write', 'change_catalog', 'reset_password', 'import_grants', 'create_child', 'snapshot'] as const),
  ...(['disjoint_sequences', 'use_lsn', 'list_pages', 'read_history', 'rehearse', 'script_target'] as const),
  ...(isSlowRun ? (['compare', 'mask', 'merge_from', 'export'] as const) : []),
  'restore',
];

const BUTTONS = { 'Restore…': 'restore', 'Import…': 'import', 'Delete…': 'delete', 'Run SQL': 'connect' } as const;

export function testTraits(file: (typeof FILES)[Trait]): void {
  let platform: TestPlatform;
  let browser: Browser | undefined;
  before(async () => {
    platform = await TestPlatform.start();
    if (!noChromium) browser = await launchBrowser();
  });
  const sources = new AsyncDisposableStack();
  after(async () => {
    await browser?.close();
    await platform?.destroy();
    await sources.disposeAsync();
  });

  for (const trait of (Object.keys(FILES) as Trait[]).filter((each) => FILES[each] === file)) {
    void describe(`a branch with the trait ${trait}`, { skip: SLOW_TRAITS.includes(trait) && slow().skip }, () => {
      let subject: Subject;
      before(async () => {
        const source = file === 'followed' ? sources.use(await FollowedSource.create()) : undefined;
        subject = await createSubject(platform, trait, source);
      });
      void test('reports and rejects what the table says', () => checkRefusals(subject, trait));
      void test('has only possible actions in the console', { skip: noChromium }, () =>
        checkConsole(browser!, subject),
      );
      void test('is readable through MCP, and writable only if it allows writes', () => checkAgent(subject));
      void test('performs the operations that it allows', async () => {
        const attempts = attemptsOn(subject);
        const failures: string[] = [];
        for (const operation of PERFORMED.filter((each) => allows(subject.branch, each))) {
          await attempts[operation]().catch((error: Error) => failures.push(`${operation}: ${error.message}`));
        }
        assert.deepEqual(failures, []);
      });
    });
  }
}

async function checkRefusals(subject: Subject, trait: Trait): Promise<void> {
  const { name, refused_operations: refused = {} } = subject.branch;
  const errors = Object.entries(refused).map(([each, why]) => refusal(each as BranchOperation, why, `branch ${name}`));
  const attempts = attemptsOn(subject);
  const wrong: string[] = [];
  for (const operation of Object.keys(RULES) as BranchOperation[]) {
    if (RULES[operation].allows.includes(trait)) continue;
    assert(operation in refused, operation);
    // A request into a masked branch goes to the source of that branch.
    if (trait === 'masked' && operation === 'script_target') continue;
    // This platform has no pg_cron. control/shards/copies.test.ts covers the refusal.
    if (operation === 'preload_cron') continue;
    const outcome = await attempts[operation]().then(() => 'succeeded', String);
    // A request can need several operations, such as a merge and a cherry-pick, and fails with the first refusal.
    const isExpected = errors.some(({ code, message }) =>
      outcome.includes(operation === 'export' ? message : `${errorTable[code].httpStatus} ${message}`),
    );
    if (!isExpected) wrong.push(`${operation}: ${outcome}`);
  }
  assert.deepEqual(wrong, []);
}

async function checkConsole(browser: Browser, { platform, branch, otherId }: Subject): Promise<void> {
  await using page = await openPage(browser, []);
  const open = (path: string) => page.evaluate(`location.hash = '/${branch.project_id}/${path}'`);
  const link = await call<{ path: string }>(platform, 'POST', '/console/links', {});
  await page.goto(`http://127.0.0.1:${platform.httpPort}${link.path}`);
  await page.getByRole('link', { name: 'Strata' }).waitFor();
  await page.getByRole('main').getByRole('heading').first().waitFor();
  await open(`branches/${branch.id}`);
  const panel = page.getByRole('region', { name: `Branch ${branch.name}` });
  await panel.getByRole('button', { name: 'Rename…' }).waitFor();
  const offered = await panel.locator('.branch-actions > *').allInnerTexts();
  for (const [name, operation] of Object.entries(BUTTONS)) {
    assert.equal(offered.includes(name), allows(branch, operation), name);
  }
  assert.equal(offered.includes('Protect…') || offered.includes('Unprotect…'), allows(branch, 'protect'));

  await open(`databases/${branch.id}`);
  await page.getByRole('region', { name: 'Roles' }).waitFor();
  const creations = await page.getByRole('button', { name: /^New (role|database)$/ }).count();
  assert.equal(creations, allows(branch, 'change_catalog') ? 2 : 0);
  if (allows(branch, 'write')) return;
  await open(`tables/${branch.id}`);
  await page.getByText(allows(branch, 'connect') ? `Read-only: ${branch.name} is` : 'No Postgres runs on').waitFor();
  await open(`merge/${otherId}/${branch.id}`);
  const script = page.getByRole('textbox', { name: 'Migration script' });
  assert.equal((await script.getAttribute('required')) !== null, branch.follow_method !== undefined);
}

async function checkAgent({ platform, branch }: Subject): Promise<void> {
  await using agent = await Agent.overHttp(`http://127.0.0.1:${platform.httpPort}`, platform.apiKey);
  const input = { projectId: branch.project_id, branchId: branch.id };
  const { branches } = await agent.call<{ branches: { id: string; writable: boolean }[] }>('describe_project', {
    projectId: branch.project_id,
  });
  const isWritable = allows(branch, 'write') && !branch.default && !branch.protected;
  assert.equal(branches.find(({ id }) => id === branch.id)!.writable, isWritable);
  assert.equal((await agent.try('create_checkpoint', input)).isError, !isWritable);
  assert.match(JSON.stringify(await agent.call('get_database_tables', { ...input, databaseName: 'shop' })), /orders/);
}

async function createProject(platform: TestPlatform, trait: Trait, source: FollowedSource | undefined) {
  if (source === undefined) {
    const body = {
      project: { name: trait, pg_version: 17, branch: { database_name: 'shop', role_name: 'stratadb_owner' } },
    };
    const created = await request(platform, 'POST /projects', { body });
    await platform.psql(SCHEMA, created.connection_uris[0]!.connection_uri);
    return branchParams(created.branch);
  }
  await source.sql(SCHEMA);
  const method = trait === 'physical' ? 'physical' : 'logical';
  const body = { follow: { name: trait, method, connection_string: source.url(), restricted: false } } as const;
  const followed = new FollowedProject(platform, (await request(platform, 'POST /follows', { body })).follow);
  await followed.until('the copy is complete', (follow) => follow.copied_at !== undefined);
  return followed.params;
}

async function createSubject(
  platform: TestPlatform,
  trait: Trait,
  source: FollowedSource | undefined,
): Promise<Subject> {
  const { project, branch: mainId } = await createProject(platform, trait, source);
  const send = (method: string, path: string, body?: unknown) =>
    call<{ branch: Branch }>(platform, method, `/projects/${project}${path}`, body);
  const child = async (branch: object) =>
    (await send('POST', '/branches', { branch, endpoints: [{ type: 'read_write' }] })).branch.id;
  let id = mainId;
  if (trait === 'protected') id = await child({ protected: true });
  if (trait === 'expiring') id = await child({ expires_at: tomorrow() });
  if (trait === 'masked') {
    id = (await send('POST', '/masked_branches', { rules: MASKS, endpoints: [{ type: 'read_only' }] })).branch.id;
  }
  const otherId = await child({ parent_id: id });
  const params = { project, branch: id };
  const { lsn } = await request(platform, 'GET /projects/:project/branches/:branch/point', params);
  const shards = `/branches/${id}/shards`;
  if (trait === 'sharded' || trait === 'was_sharded') {
    await send('POST', shards, { key: 'id' });
    await send('POST', `${shards}/s1/split`, {});
  }
  if (trait === 'was_sharded') {
    await send('POST', `${shards}/s2/undo`, {});
    await send('DELETE', shards);
  }
  const { endpoints } = await request(platform, 'GET /projects/:project/branches/:branch/endpoints', params);
  const { branch } = await send('GET', `/branches/${id}`);
  return { platform, branch, otherId, lsn, endpointId: endpoints[0]!.id };
}
