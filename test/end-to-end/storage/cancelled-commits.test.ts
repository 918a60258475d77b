/**
 * Tests cancel requests that arrive while a commit waits for the quorum. Stock Postgres ends the wait with a warning,
 * and reports success for a commit that may be lost. The tests stop safekeepers temporarily to make them unresponsive.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { PG_VERSIONS } from '../../../src/postgres/version.ts';
import { scaled } from '../../extent.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { testsVersion } from '../../harness/vanilla.ts';

/** A session whose last statement waits for the quorum. */
interface Waiting {
  readonly client: Client;
  readonly pid: number;
  readonly lastStatement: string;
  /** The outcome of the last statement: `done`, or the error message. */
  result?: string;
}

describe("a cancel request cannot end a commit's wait for the quorum", () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ args: QUORUM });
  });
  after(async () => {
    await platform.destroy();
  });

  for (const version of PG_VERSIONS) {
    if (!testsVersion(version, 17)) continue;
    test(
      `a cancel has no effect on a commit's quorum wait or later statements (Postgres ${version})`,
      scaled(),
      async () => {
        const args = ['projects', 'create', '--name', `of-${version}`, '--pg-version', String(version)];
        const created = await platform.cliJson<{ connection_uris: { connection_uri: string }[] }>(args);
        const uri = created.connection_uris[0]!.connection_uri;
        const notices: string[] = [];
        const session = async (...statements: string[]): Promise<Waiting> => {
          const client = await platform.connect(uri);
          client.on('notice', ({ message }) => notices.push(message ?? ''));
          for (const statement of statements.slice(0, -1)) await client.query(statement);
          const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
          return { client, pid: rows[0]!.pid, lastStatement: statements.at(-1)! };
        };
        const observer = await platform.connect(uri);
        await observer.query('CREATE TABLE t (n int)');
        await observer.query("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'first'");
        await observer.query("BEGIN; INSERT INTO t VALUES (0); PREPARE TRANSACTION 'second'");
        await observer.query("BEGIN; PREPARE TRANSACTION 'local'");
        // This level waits too, because a crash loses the compute's own WAL.
        const local = 'SET synchronous_commit = local';
        const cancelled = [
          await session(local, 'INSERT INTO t VALUES (7)'),
          await session(local, "COMMIT PREPARED 'local'"),
          await session(local, 'BEGIN', 'INSERT INTO t VALUES (8)', "PREPARE TRANSACTION 'fourth'"),
          await session("COMMIT PREPARED 'first'"),
          await session("ROLLBACK PREPARED 'second'"),
          await session('BEGIN', 'INSERT INTO t VALUES (2)', "PREPARE TRANSACTION 'third'"),
          await session('BEGIN', 'INSERT INTO t VALUES (3)', 'COMMIT'),
          await session('INSERT INTO t VALUES (4)'),
        ];
        const procedure = 'DO $$ BEGIN INSERT INTO t VALUES (5); COMMIT; PERFORM pg_sleep(60); END $$';
        const timedOut = await session("SET statement_timeout = '300ms'", procedure);
        const terminated = await session('INSERT INTO t VALUES (6)');
        const all = [...cancelled, timedOut, terminated];
        const waitingCount = async (): Promise<number> => {
          const { rows } = await observer.query<{ pid: number }>(
            `SELECT pid FROM pg_stat_activity WHERE pid = ANY ($1) AND wait_event = 'SyncRep'`,
            [all.map(({ pid }) => pid)],
          );
          return rows.length;
        };

        const safekeepers = platform.descendants().filter(({ command }) => /safekeeper \d+$/.test(command));
        for (const { pid } of safekeepers) process.kill(pid, 'SIGSTOP');
        try {
          for (const each of all) {
            const end = (result: string): void => void (each.result = result);
            each.client.query(each.lastStatement).then(
              () => end('done'),
              (error: Error) => end(error.message),
            );
          }
          await waitUntil(async () => (await waitingCount()) === all.length, 'all wait for the quorum', 10_000);
          for (const { pid } of cancelled) await observer.query('SELECT pg_cancel_backend($1)', [pid]);
          await observer.query('SELECT pg_terminate_backend($1)', [terminated.pid]);
          await waitUntil(() => terminated.result !== undefined, 'the terminated session has ended');
          await sleep(500); // Allow time for the statement timeout to expire and for the cancel requests to take effect.
          assert.equal(notices.join(), notices.filter((notice) => notice.includes('terminating')).join());
          assert.equal(await waitingCount(), all.length - 1, 'the others still wait');
        } finally {
          for (const { pid } of safekeepers) process.kill(pid, 'SIGCONT');
        }

        await waitUntil(() => all.every(({ result }) => result !== undefined), 'all have ended');
        for (const { lastStatement, result } of cancelled) assert.equal(result, 'done', lastStatement);
        assert.match(timedOut.result!, /statement timeout/, 'the procedure is cancelled after its commit');
        assert.match(terminated.result!, /terminated/, 'a terminated session does not say that it has committed');
        for (const { client } of [...cancelled, timedOut]) await client.query('SELECT pg_sleep(0.03)');
        await observer.query("COMMIT PREPARED 'third'");
        const shown = await cancelled[0]!.client.query('SHOW synchronous_commit');
        assert.deepEqual(shown.rows, [{ synchronous_commit: 'local' }]);
        const { rows } = await observer.query<{ n: number }>('SELECT n FROM t WHERE n < 6 ORDER BY n');
        assert.deepEqual(rows, [{ n: 1 }, { n: 2 }, { n: 3 }, { n: 4 }, { n: 5 }]);
        for (const { client } of all) await client.end().catch(() => {});
        await observer.end();
      },
    );
  }
});
