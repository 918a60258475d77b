/** Reloads the configuration of a running Postgres. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { StrataError } from '../../base/errors.ts';

const TIMEOUT_MS = 10_000;
const POLL_MS = 10;

/**
 * Reloads Postgres' configuration, and waits until new sessions have it. Resolves to true if any setting needs a
 * restart. That excludes `shared_buffers`, which differs from the configuration while the buffers grow.
 */
export async function reloadSettings(reload: () => void, connect: () => Promise<Client>): Promise<boolean> {
  const before = await look(connect);
  reload();
  const deadlineMs = performance.now() + TIMEOUT_MS;
  while (performance.now() < deadlineMs) {
    // Poll with a new session each time. A new session inherits the postmaster's settings, so it shows whether the
    // postmaster has reloaded them.
    const now = await look(connect);
    if (now.loaded !== before.loaded) return now.pending;
    await sleep(POLL_MS);
  }
  throw new StrataError('timeout', 'Postgres has not reloaded its settings yet: they take effect at its next start');
}

async function look(connect: () => Promise<Client>): Promise<{ loaded: string; pending: boolean }> {
  const client = await connect();
  try {
    const { rows } = await client.query<{ loaded: string; pending: boolean }>(
      `SELECT pg_conf_load_time()::text AS loaded,
        EXISTS (SELECT FROM pg_settings WHERE pending_restart AND name <> 'shared_buffers') AS pending`,
    );
    return rows[0]!;
  } finally {
    await client.end();
  }
}
