/**
 * Tests that, for each pair of major versions, an upgraded branch has the same contents as a plain Postgres after a
 * standard upgrade.
 */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { BranchCreated, BranchUpgraded } from '../../../src/api/v2/branches.ts';
import type { ProjectCreated } from '../../../src/api/v2/projects.ts';
import { CACHE_FILE } from '../../../src/compute/pgdata/cache.ts';
import { isSlowRun, slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { amcheck, type VanillaPostgres } from '../../harness/vanilla.ts';
import { CATALOG_REWRITES, CONTENTS, FURTHER_WRITES, INDEX_QUERIES, UNCOMMITTED } from './upgrade-contents.ts';
import {
  assertIntact,
  assertSameLines,
  type Connect,
  DATABASE,
  dumpLines,
  OWNER,
  runAll,
  startStock,
  upgradeStock,
} from './upgrade-oracles.ts';

/**
 * For each old Postgres major version, the versions to which the test upgrades it. The upgrade to the last version in a
 * list is done in place. Each of the other upgrades creates a new branch.
 */
const TARGETS = new Map([
  [15, [16, 19, 17, 18]],
  [16, [17, 18]],
  [17, [18]],
  [18, [19]],
]);

/** 4096 is HEAP_XMAX_IS_MULTI. */
const MULTIXACT_TUPLES = `BEGIN; CREATE EXTENSION pageinspect;
  SELECT count(*)::int FROM generate_series(0, pg_relation_size('locked') / 8192 - 1) AS block,
    heap_page_items(get_raw_page('locked', block)) WHERE t_infomask & 4096 <> 0;
  ROLLBACK`;

/** Path of a flag file. While it exists, computes start without a base (shared page cache). */
const NO_BASES = join(tmpdir(), `strata-no-bases-${randomUUID()}`);

type Created = ProjectCreated | BranchCreated;

let platform: TestPlatform;
before(async () => {
  if (!isSlowRun) return;
  platform = await TestPlatform.start({ args: ['--pg-version', '17'], env: { STRATA_TEST_NO_BASES: NO_BASES } });
});
after(() => platform?.destroy());

async function post<T>(path: string, request: object): Promise<T> {
  const { status, body } = await platform.api('POST', path, request);
  assert(status < 300, JSON.stringify(body));
  return body as T;
}

function sessionsOf({ endpoints, connection_uris: uris }: Created) {
  const owner: Connect = () => platform.connect(uris![0]!.connection_uri);
  const admin: Connect = async () => {
    await (await owner()).end(); // this connection wakes the compute, which `connectAdmin` needs
    return platform.connectAdmin(endpoints[0]!.id);
  };
  return { owner, admin };
}

/** Replaces the compute with one that must read every page from the pageserver. */
async function startCold(branch: Created): Promise<void> {
  const { id, project_id: projectId } = branch.endpoints[0]!;
  const { dataDir } = platform.postmasters().find((postmaster) => postmaster.dataDir.includes(id))!;
  const path = `/projects/${projectId}/endpoints/${id}`;
  await post(`${path}/suspend`, {});
  const isIdle = async () => JSON.stringify((await platform.api('GET', path)).body).includes('"current_state":"idle"');
  await waitUntil(isIdle, 'the endpoint is idle', 120_000);
  rmSync(join(dirname(dirname(dataDir)), CACHE_FILE), { force: true });
  writeFileSync(NO_BASES, '');
  await runAll(sessionsOf(branch).owner, []).finally(() => rmSync(NO_BASES));
}

async function stateOf(connect: Connect, major: number): Promise<string[]> {
  const lines = await dumpLines(connect, major);
  for (const [index, query] of Object.entries(INDEX_QUERIES)) {
    const rows = await runAll(connect, [`SET enable_seqscan = off; EXPLAIN ${query}; ${query}`]);
    assert.match(rows.join(), new RegExp(index));
    lines.push(`${index}: ${rows.at(-1)!.join()}`);
  }
  return lines;
}

for (const [from, targets] of TARGETS) {
  describe(`major upgrades from Postgres ${from} preserve a branch's contents`, slow(), () => {
    let project: ProjectCreated;
    let oldStock: VanillaPostgres;

    async function upgrade(to: number): Promise<Created> {
      const { owner } = sessionsOf(project);
      const branches = `/projects/${project.project.id}/branches`;
      const open = await owner();
      try {
        await open.query(UNCOMMITTED);
        await runAll(owner, ['CREATE TABLE flushed (); DROP TABLE flushed']);
        if (to !== targets.at(-1)) {
          return await post(branches, { branch: { pg_version: to }, endpoints: [{ type: 'read_write' }] });
        }
        await post(`${branches}/${project.branch.id}/upgrade`, { pg_version: to });
        return project;
      } finally {
        await open.end();
      }
    }

    before(async () => {
      project = await post('/projects', { project: { pg_version: from } });
      const { owner, admin } = sessionsOf(project);
      await runAll(owner, CONTENTS);
      await runAll(admin, CATALOG_REWRITES);
      oldStock = await startStock(from);
      await runAll(() => oldStock.connect(DATABASE, OWNER), CONTENTS);
      await runAll(() => oldStock.connect(DATABASE), CATALOG_REWRITES);
      await oldStock.stop();
    });
    after(() => oldStock?.[Symbol.asyncDispose]());

    for (const to of targets) {
      test(`an upgrade to ${to} gives the same contents as upgrading a plain Postgres`, async () => {
        await using stock = await upgradeStock(oldStock, to);
        const branch = await upgrade(to);
        const { owner, admin } = sessionsOf(branch);
        assert.deepEqual(await runAll(owner, [`SELECT current_setting('server_version_num')::int / 10000`]), [[to]]);
        const assertState = async (expected: readonly string[]): Promise<void> => {
          assertSameLines(await stateOf(admin, to), expected);
          await assertIntact(admin);
        };
        // Skip this check for upgrades to Postgres 19. They use dump and restore, which does not preserve multixacts.
        if (to < 19) {
          const count = Number((await runAll(admin, [MULTIXACT_TUPLES]))[0]![0]);
          assert(count >= 2500, `only ${count} tuples have a multixact`);
        }

        const upgraded = await stateOf(() => stock.connect(DATABASE), to);
        await assertState(upgraded);
        await startCold(branch);
        await assertState(upgraded);

        await runAll(owner, FURTHER_WRITES);
        await runAll(() => stock.connect(DATABASE, OWNER), FURTHER_WRITES);
        await startCold(branch);
        await assertState(await stateOf(() => stock.connect(DATABASE), to));
      });
    }
  });
}

test("a major upgrade warns of indexes that the new version's amcheck rejects", slow(), async () => {
  const project = await post<ProjectCreated>('/projects', { project: { pg_version: 15 } });
  const { owner, admin } = sessionsOf(project);
  await runAll(owner, [
    `CREATE TABLE codes (id int, code char(3) PRIMARY KEY, word text UNIQUE); INSERT INTO codes VALUES (1, 'a', 'b');
     CREATE INDEX ON codes (id, code bpchar_pattern_ops); CREATE INDEX ON codes (code) INCLUDE (id);
     CREATE INDEX ON codes USING hash (code)`,
  ]);
  const path = `/projects/${project.project.id}/branches/${project.branch.id}/upgrade`;
  const { upgrade } = await post<BranchUpgraded>(path, { pg_version: 17 });
  const named = upgrade.notes.join().match(/(?<=stratadb\.public\.)\w+/g) ?? [];
  const client = await admin();
  const rejected = await amcheck(client).finally(() => client.end());
  assert.deepEqual(named, rejected.map((message) => message.split(':')[0]!).sort());
  await runAll(
    owner,
    named.map((name) => `REINDEX INDEX ${name}`),
  );
  await assertIntact(admin);
});
