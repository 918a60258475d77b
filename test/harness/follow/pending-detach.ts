/** Leaves a partition in the state between the two transactions of `DETACH PARTITION CONCURRENTLY`. */
import assert from 'node:assert/strict';
import type { Client } from 'pg';
import { waitUntil } from '../platform.ts';

export async function beginDetach(connect: () => Promise<Client>, parent: string, partition: string): Promise<void> {
  const [reader, detacher] = [await connect(), await connect()];
  const { pid } = (await detacher.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')).rows[0]!;
  await reader.query(`BEGIN; TABLE ONLY ${parent}`);
  const detach = `ALTER TABLE ${parent} DETACH PARTITION ${partition} CONCURRENTLY`;
  const cancelled = assert.rejects(detacher.query(detach), { code: '57014' });
  const cancel = `SELECT pg_cancel_backend(${pid}) FROM pg_inherits
    WHERE inhrelid = '${partition}'::regclass AND inhdetachpending AND pg_blocking_pids(${pid}) <> '{}'`;
  await waitUntil(async () => (await reader.query(cancel)).rowCount === 1, 'the detach waits');
  await cancelled;
  await Promise.all([reader.end(), detacher.end()]);
}
