/**
 * Opens each sample of test/stored-data, and compares it with what its own release read from it. The tests of a sample
 * depend on their order.
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { BranchList } from '../../../src/api/v2/branches.ts';
import type { Endpoint } from '../../../src/api/v2/endpoints.ts';
import type { ReviewAnswer } from '../../../src/api/v2/merges.ts';
import type { DoctorReport } from '../../../src/api/v2/monitoring.ts';
import type { ShardList } from '../../../src/api/v2/shards.ts';
import { isSlowRun, scaled } from '../../extent.ts';
import { runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import {
  createChild,
  type Description,
  type Place,
  readTables,
  request,
  restoreSnapshot,
  urlOf,
  withPort,
} from '../../stored-data/description.ts';
import { SAMPLES, UnpackedSample } from '../../stored-data/unpacked-sample.ts';

const YEAR_HOURS = 365 * 24;
/** The default suite opens every sample, but restarts only this one, and approves no merge request. */
const LATEST = '0.19.0';
const WRONG_PASSWORD = /password authentication failed/;

for (const file of readdirSync(SAMPLES).filter((name) => name.endsWith('.tar.zst'))) {
  const name = basename(file, '.tar.zst');
  void describe(`the sample ${name}`, scaled(), () => testSample(name));
}

function testSample(name: string): void {
  const recorded = JSON.parse(readFileSync(join(SAMPLES, `${name}.json`), 'utf8')) as Description;
  const { databases, past } = recorded;
  const main = databases.find(({ branch }) => branch === past.branch)!;
  let sample: UnpackedSample;
  let platform: TestPlatform;
  let child: Place;

  const get = <T>(path: string) => request<T>(platform, 'GET', path);
  const tablesOf = async (place: Place) => readTables(await urlOf(platform, place));
  async function oldUrl(place: Place & { url: string }): Promise<string> {
    const url = new URL(place.url);
    const { hostname } = new URL(await urlOf(platform, place));
    // If the branch has no endpoint in the sample, its recorded address is that of an endpoint that record.ts created.
    const { endpoints } = recorded.responses[`/projects/${place.project}/endpoints`] as { endpoints: Endpoint[] };
    if (endpoints.every(({ branch_id: id }) => id !== place.branch)) url.hostname = hostname;
    return withPort(url.href, isSharded(place) ? platform.pooledPort : platform.pgPort);
  }
  const sql = async (place: Place, text: string) => platform.psql(text, await urlOf(platform, place));

  const isSharded = ({ project, branch }: Place) =>
    Boolean((recorded.responses[`/projects/${project}/branches/${branch}/shards`] as ShardList | undefined)?.shards[0]);
  const isMasked = ({ project, branch }: Place) =>
    (recorded.responses[`/projects/${project}/branches`] as BranchList).branches.some(
      ({ id, init_source: source }) => id === branch && source === 'masked',
    );
  /** A refresh gives a masked branch the present values of its source's sequences. */
  const afterRefresh = (place: typeof main) => {
    const sequences = Object.entries(main.tables).filter(([, contents]) => contents.startsWith('last value'));
    return { ...place.tables, ...(isMasked(place) && Object.fromEntries(sequences)) };
  };

  before(async () => {
    sample = new UnpackedSample(name);
    await sample.replaceSources();
    const env = sample.clockAfter(1);
    const briefWait = { STRATA_TEST_OWNER_HEARTBEAT_MS: '100' };
    if (sample.isBucket) await runCommand(sample.recovery, { ...process.env, ...env, ...briefWait });
    platform = await TestPlatform.start({ dataDir: sample.dataDir, env });
  });
  after(async () => {
    using _ = sample;
    await platform?.destroy();
  });

  test('has the same projects, branches, roles, passwords, keys, users and other metadata', async () => {
    const responses: Record<string, unknown> = {};
    for (const [path, body] of Object.entries(recorded.responses)) responses[path] = arrangeLike(await get(path), body);
    assert.deepEqual(responses, recorded.responses);
  });

  test('has the same rows in every branch, through the connection strings of its release', async () => {
    for (const database of databases) {
      assert.deepEqual(await readTables(await oldUrl(database)), database.tables, database.branch);
    }
    if (databases.some(({ project }) => `/projects/${project}/follow` in recorded.responses))
      await waitUntil(() => sample.sourceConnections > 0, 'following resumes');
  });

  test('has its history and its snapshots', async () => {
    assert.notDeepEqual(past.tables, main.tables);
    assert.deepEqual(await tablesOf(await createChild(platform, past, past.time)), past.tables);
    for (const snapshot of recorded.snapshots)
      assert.deepEqual(await tablesOf(await restoreSnapshot(platform, snapshot)), snapshot.tables);
  });

  test('is in strict mode, and only default and protected branches have outbound connections', async () => {
    for (const id of new Set(databases.map(({ project }) => project))) {
      assert.partialDeepStrictEqual(await get(`/projects/${id}`), { project: { strict_restriction: true } });
      for (const branch of (await get<BranchList>(`/projects/${id}/branches`)).branches) {
        const isProduction = (branch.default || branch.protected) && branch.follow_method === undefined;
        assert.equal(branch.outbound_connections === true, isProduction, branch.name);
      }
    }
  });

  test("one command separates the passwords of children, and production's strings keep working", async () => {
    await platform.cli(['roles', 'separate-passwords']);
    const passwords = new Map<string, string>();
    for (const database of databases) {
      const { project, branch, isDefault, url } = database;
      const { password } = new URL(await urlOf(platform, database));
      assert.equal(passwords.get(password) ?? branch, branch);
      passwords.set(password, branch);
      const production = databases.find((other) => other.project === project && other.isDefault)!;
      if (isDefault) await platform.psql('SELECT', await oldUrl(database));
      else if (new URL(url).password === new URL(production.url).password)
        await assert.rejects(platform.psql('SELECT', await oldUrl(database)), WRONG_PASSWORD);
    }
    const report = await get<DoctorReport>('/doctor');
    assert.doesNotMatch(JSON.stringify(report), /separate-passwords/);
  });

  for (const place of databases) {
    if (isSharded(place))
      test('routes a query by key to the shard that has the row', async () => {
        const client = await platform.connect(await urlOf(platform, place));
        const table = Object.entries(place.tables).find(([, contents]) => contents.includes('rows'))![0];
        await client.query('SET strata.scatter = on');
        const { rows } = await client.query<Record<string, unknown>>(`SELECT * FROM ${table}`);
        await client.query('RESET strata.scatter');
        for (const row of [...rows.slice(0, 5), ...rows.slice(-5)]) {
          const ids = Object.entries(row).filter(([column]) => /(^|_)id$/.test(column));
          const condition = ids.map(([column, value]) => `${column} = ${Number(value)}`).join(' AND ');
          assert.partialDeepStrictEqual((await client.query(`SELECT * FROM ${table} WHERE ${condition}`)).rows, [row]);
        }
        await client.end();
      });
    if (isMasked(place))
      test('a refresh of the masked branch gives the same masks', async () => {
        await request(platform, 'POST', `/projects/${place.project}/branches/${place.branch}/refresh`, {});
        assert.deepEqual(await tablesOf(place), afterRefresh(place));
      });
  }

  test('takes a write and a new branch', async () => {
    await platform.psql(`CREATE TABLE added AS SELECT 'parent' AS writer`, await oldUrl(main));
    child = await createChild(platform, main);
    await sql(child, `UPDATE added SET writer = writer || ' and child'`);
  });

  if (!isSlowRun && name !== LATEST) return;

  test('still has all rows after a restart, when its retention period has passed', async () => {
    assert.equal(await platform.stop(), 0);
    sample.clockAfter(YEAR_HOURS);
    await platform.start();
    assert.equal(await sql(child, 'TABLE added'), 'parent and child');
    assert.equal(await platform.psql('TABLE added; DROP TABLE added', await oldUrl(main)), 'parent');
    for (const database of databases)
      assert.deepEqual(await tablesOf(database), afterRefresh(database), database.branch);
  });

  const requests = `/projects/${main.project}/merge_requests`;
  if (isSlowRun && (recorded.responses[requests] as { merge_requests: unknown[] } | undefined)?.merge_requests.length)
    test('its open merge request can be approved', async () => {
      const review = await request<ReviewAnswer>(platform, 'POST', `${requests}/1/review`, {});
      const approval = { review_id: review.review_id, ...(review.needs_confirmation && { confirm_unverified: true }) };
      await request(platform, 'POST', `${requests}/1/approve`, approval);
      assert.match(JSON.stringify(await tablesOf(main)), /coupon/);
    });
}

/** Removes the fields that `model` lacks, which later releases have added, and sorts lists by ID in its order. */
function arrangeLike(value: unknown, model: unknown): unknown {
  if (Array.isArray(value) && Array.isArray(model)) {
    const idOf = (item: unknown) => (item as { id?: unknown } | null)?.id;
    const rankOf = (item: unknown) => model.findIndex((other) => idOf(other) === idOf(item));
    return value.toSorted((a, b) => rankOf(a) - rankOf(b)).map((item, index) => arrangeLike(item, model[index]));
  }
  if (!isRecord(value) || !isRecord(model)) return value;
  return Object.fromEntries(Object.keys(model).map((key) => [key, arrangeLike(value[key], model[key])]));
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null;
}
