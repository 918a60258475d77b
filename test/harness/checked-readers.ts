/**
 * Clients that look for stale reads while the writers of checked-writers.ts run. They read the version of the one row
 * that all writers update. A read is stale if it returns a lower version than one that was acknowledged before the read
 * began. `History.check` fails after a stale read. Use them only on a primary, because a replica may lag.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type { Connect } from '../clients/pgbench.ts';
import type { History } from './checked-writers.ts';

export const READ_VERSION = 'SELECT version FROM register';
const PAUSE_MS = 100;
/** A reader begins its next read after this long, even if the last one is still waiting for its response. */
const PATIENCE_MS = 2_000;

/** Reads the version of the row that all writers update, once. */
export type Reader = () => Promise<number>;

export interface Readers {
  /** The number of successful reads of each reader. */
  readonly counts: Readonly<Record<string, number>>;
  stop(): void;
}

/** Runs each reader in a loop, and records stale reads in `history`. A read that fails or hangs is not stale. */
export function startReaders(history: History, readers: Readonly<Record<string, Reader>>): Readers {
  const counts = Object.fromEntries(Object.keys(readers).map((name) => [name, 0]));
  let isStopping = false;
  const check = async (name: string, read: Reader): Promise<void> => {
    const acknowledged = history.newestVersion;
    const version = await read().catch(() => undefined);
    if (version === undefined) return;
    counts[name]!++;
    if (version < acknowledged) history.staleReads.push(`${name} read ${version} after ${acknowledged}`);
  };
  const loop = async (name: string, read: Reader): Promise<void> => {
    while (await sleep(PAUSE_MS).then(() => !isStopping))
      await Promise.race([check(name, read), sleep(PATIENCE_MS, undefined, { ref: false })]);
  };
  for (const [name, read] of Object.entries(readers)) void loop(name, read);
  return { counts, stop: () => void (isStopping = true) };
}

/** Returns a reader that keeps its session, and reconnects only after an error. */
export function inOneSession(connect: Connect): Reader {
  let session: Promise<Client> | undefined;
  let isWaiting = false;
  return async () => {
    if (isWaiting) throw new Error('the previous read has not returned');
    isWaiting = true;
    const used = (session ??= connect());
    try {
      return await versionOf(await used);
    } catch (error) {
      session = undefined;
      used.then((client) => client.end()).catch(() => {});
      throw error;
    } finally {
      isWaiting = false;
    }
  };
}

/** Returns a reader that opens a session for each read. */
export function inNewSessions(connect: Connect): Reader {
  return async () => {
    const client = await connect();
    return versionOf(client).finally(() => void client.end());
  };
}

async function versionOf(client: Client): Promise<number> {
  return (await client.query<{ version: number }>(READ_VERSION)).rows[0]!.version;
}
