/** Tests that a platform on one machine restarts a Postgres that hangs, and leaves a busy one alone. */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import type { DoctorReport } from '../../../src/api/v2/monitoring.ts';
import { childrenOf, readProcessTitle } from '../../../src/base/busy-process.ts';
import { watchForHang } from '../../../src/compute/process/hang-watch.ts';
import { isAlive, TestPlatform, waitUntil } from '../../harness/platform.ts';

const PATIENCE_MS = 120_000;

let platform: TestPlatform;

before(async () => void (platform = await TestPlatform.start()));
after(() => platform.destroy());

/** Creates a branch with one committed row, and returns its running compute. */
async function startCompute(name: string) {
  await platform.cli(['branches', 'create', name]);
  const uri = (await platform.cli(['connection-string', name])).stdout.trim();
  await platform.psql('CREATE TABLE kept AS SELECT 1 AS n', uri);
  const { id: endpointId } = await platform.cliJson<{ id: string }>(['endpoints', 'show', name]);
  const { pid } = platform.postmasters().find(({ dataDir }) => dataDir.includes(endpointId))!;
  await waitUntil(() => childNamed(pid, 'walsender') !== undefined, 'the WAL stream is open');
  return { uri, endpointId, pid, socketPath: join(platform.socketDirOf(endpointId), '.s.PGSQL.5432') };
}

const stop = (...pids: readonly number[]): void => pids.forEach((pid) => process.kill(pid, 'SIGSTOP'));
const childNamed = (postmaster: number, name: string): number =>
  childrenOf(postmaster).find((pid) => readProcessTitle(pid).includes(name))!;

type Compute = Awaited<ReturnType<typeof startCompute>>;

const HANGS: Record<string, readonly [hang: (compute: Compute) => void, evidence: RegExp]> = {
  postmaster: [({ pid }) => stop(pid), /its postmaster \(process \d+\) was stopped/],
  'all-processes': [({ pid }) => stop(...childrenOf(pid), pid), /was stopped by a signal/],
  'wal-sender': [({ pid }) => stop(childNamed(pid, 'walsender')), /its walsender/],
  checkpointer: [({ pid }) => stop(childNamed(pid, 'checkpointer')), /its checkpointer/],
  socket: [({ socketPath }) => rmSync(socketPath), /answered no new connection/],
};

void describe('the platform restarts a Postgres that hangs, but not one that is busy', { concurrency: true }, () => {
  for (const [name, [hang, evidence]] of Object.entries(HANGS)) {
    test(`restarts a hung Postgres (cause: ${name}), and doctor reports it`, async () => {
      const compute = await startCompute(name);
      hang(compute);
      await waitUntil(() => !isAlive(compute.pid), 'the postmaster is killed', PATIENCE_MS);
      const findingOf = async () => {
        const { findings } = (await platform.api('GET', '/doctor')).body as DoctorReport;
        return findings.find(({ about }) => about === `endpoint ${compute.endpointId}`);
      };
      await waitUntil(async () => (await findingOf()) !== undefined, 'doctor reports the hang', PATIENCE_MS);
      assert.match((await findingOf())!.problem, evidence);
      assert.equal(await platform.psql('INSERT INTO kept VALUES (2); SELECT sum(n) FROM kept', compute.uri), '3');
    });
  }

  test('a Postgres at max_connections, or slow but progressing, does not count as hung', async () => {
    const { uri, pid, socketPath } = await startCompute('busy');
    const found: string[] = [];
    const endWatch = watchForHang(pid, socketPath, (evidence) => found.push(evidence), 300);
    const clients: Client[] = [];
    try {
      await assert.rejects(
        async () => {
          for (;;) clients.push(await platform.connect(uri));
        },
        { code: '53300' },
      );
      const { rows } = await clients[0]!.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
      // Run PL/pgSQL once before the backend is throttled, so that the pages that it needs are already fetched.
      await clients[0]!.query('DO $$ BEGIN PERFORM clock_timestamp(); END $$');
      let turn = 0;
      const throttle = setInterval(() => process.kill(rows[0]!.pid, ++turn % 5 === 0 ? 'SIGCONT' : 'SIGSTOP'), 20);
      await clients[0]!
        .query(`DO $$ BEGIN WHILE clock_timestamp() < now() + '5 s' LOOP END LOOP; END $$`)
        .finally(() => clearInterval(throttle));
      process.kill(rows[0]!.pid, 'SIGCONT');
    } finally {
      endWatch();
      await Promise.all(clients.map((client) => client.end()));
    }
    assert.deepEqual(found, []);
    assert(isAlive(pid));
  });
});

test('strata_compute_hangs_total counts each Postgres that hung', async () => {
  const headers = { authorization: `Bearer ${platform.apiKey}` };
  const text = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
  assert.match(text, new RegExp(`^strata_compute_hangs_total\\S* ${Object.keys(HANGS).length}$`, 'm'));
});
