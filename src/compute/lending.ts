/**
 * Decides whether a compute can lend the pages in its files to a branch whose base is at a given LSN. The lender must
 * have written that part of the branch's history itself, its stamps must reach back to the LSN (pgdata/stamps.ts), and
 * each page whose file lacks a change up to the LSN must have a later stamp or a mark. docs/internals/compute.md has
 * the full argument.
 */
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import pLimit from 'p-limit';
import type { Client } from 'pg';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { ADMIN_DATABASE } from './admin/admin.ts';
import type { AdminSessions } from './admin/admin-sessions.ts';
import type { BaseUse } from './pgdata/bases.ts';
import type { CacheMark } from './pgdata/cache.ts';
import { checkManifest, PAGE_MAP_FILE } from './pgdata/cache-manifest.ts';
import { readLending } from './pgdata/page-map.ts';
import { areStampsIntact } from './pgdata/stamps.ts';

/** The base of a compute that wants to borrow pages. */
export type BorrowersBase = Pick<BaseUse, 'id' | 'point' | 'openXid'>;

export interface RunningLenderOptions {
  readonly instanceDir: string;
  readonly startLsn: Lsn;
  readonly commitLsn: () => Lsn;
  readonly sessions: AdminSessions;
  /** Aborted when the compute stops. */
  readonly signal: AbortSignal;
}

/** Commands of the shim (shim/lending/stamps.c). They can take long, so they need a session of their own. */
const MARK_DIRTY_BUFFERS = "LOAD 'strata: mark dirty buffers'";
const writeMarkedBuffers = ({ point, openXid = 0 }: BorrowersBase, part: number): string =>
  `LOAD 'strata: write marked buffers ${point.lsn} ${openXid} ${part} ${WRITE_PARTS}'`;
/** The marked pages are written in parts of at most 512 MB, so that the next branch need not wait for all of them. */
const WRITE_PARTS = 16;
const DISCARD_POLL_MS = 100;
/**
 * Returns true if DROP DATABASE, COMMIT PREPARED or ROLLBACK PREPARED may have discarded dirty buffers without having
 * removed their files yet. Each keeps its locks until the files are gone. A prepared transaction leaves
 * pg_prepared_xacts before it discards anything.
 */
const IS_DISCARDING = `SELECT EXISTS (SELECT FROM pg_locks WHERE granted AND (
    locktype = 'object' AND classid = 'pg_database'::regclass AND mode = 'AccessExclusiveLock'
    OR locktype = 'transactionid' AND pid IS NULL AND transactionid NOT IN (SELECT transaction FROM pg_prepared_xacts)
  )) AS answer`;

/** A running primary in its role as a lender. */
export class RunningLender {
  readonly #options: RunningLenderOptions;
  /** Lets branches that start together share one pass over the shared buffers. */
  readonly #mutex = pLimit(1);
  /** Every change up to this LSN is in the primary's files, or its page has a later stamp or a mark. */
  #stampedLsn: Lsn;
  /** The LSN for which the pages that the last pass marked have been written, or are being written. */
  #writtenLsn = Infinity;

  constructor(options: RunningLenderOptions) {
    this.#options = options;
    // A primary that started from a kept cache has every change before that start in its files.
    this.#stampedLsn = options.startLsn;
  }

  /**
   * Resolves to the path of the primary's page map once `base` can borrow from it, or to undefined if it cannot.
   * Writes no buffers. Rejects if the primary stops meanwhile.
   */
  async lendTo(base: BorrowersBase): Promise<string | undefined> {
    const { instanceDir, commitLsn, sessions, signal } = this.#options;
    const { lsn } = base.point;
    const pageMap = join(instanceDir, PAGE_MAP_FILE);
    if (commitLsn() < lsn || !hasPagesFor(base, pageMap)) return undefined;
    const ask = async (sql: string): Promise<boolean> => {
      signal.throwIfAborted();
      return (await (await sessions.shared()).query<{ answer: boolean }>(sql)).rows[0]!.answer;
    };
    await this.#mutex(async () => {
      const hasCheckpoint = `SELECT redo_lsn >= '${formatLsn(lsn)}' AS answer FROM pg_control_checkpoint()`;
      if (lsn > this.#stampedLsn && !(await ask(hasCheckpoint))) {
        const committedLsn = commitLsn();
        await sessions.visit(ADMIN_DATABASE, (client) => client.query(MARK_DIRTY_BUFFERS));
        this.#stampedLsn = committedLsn;
        this.#writtenLsn = 0;
      }
      while (await ask(IS_DISCARDING)) await sleep(DISCARD_POLL_MS, undefined, { signal, ref: false });
    });
    return pageMap;
  }

  /** Returns true if `writeFor` may add pages that `base` can borrow. */
  canWriteFor({ point }: BorrowersBase): boolean {
    const { startLsn, signal } = this.#options;
    // Postgres does not know what was committed before its start. The files already have all changes up to there.
    return startLsn <= point.lsn && this.#writtenLsn < point.lsn && point.lsn <= this.#stampedLsn && !signal.aborted;
  }

  /** Writes the dirty buffers that have not changed since the LSN of `base`, so that they can be borrowed too. */
  async writeFor(base: BorrowersBase): Promise<void> {
    if (!this.canWriteFor(base)) return;
    this.#writtenLsn = base.point.lsn;
    const { sessions, signal } = this.#options;
    let part = 0;
    const writeParts = async (client: Client): Promise<void> => {
      do await client.query(writeMarkedBuffers(base, part));
      while (++part < WRITE_PARTS && this.#mutex.pendingCount === 0);
    };
    while (part < WRITE_PARTS && !signal.aborted) await this.#mutex(() => sessions.visit(ADMIN_DATABASE, writeParts));
  }
}

/**
 * Resolves to the path of a kept cache's page map if `base` can borrow from that cache. A clean shutdown has written
 * all pages, so none needs a stamp. The caller must check that the cache is at the end of its branch.
 */
export async function lendKeptCache(
  cacheDir: string,
  { instance, endLsn, manifestCrc }: CacheMark,
  base: BorrowersBase,
): Promise<string | undefined> {
  const instanceDir = join(cacheDir, instance);
  const pageMap = join(instanceDir, PAGE_MAP_FILE);
  if (endLsn < base.point.lsn || !hasPagesFor(base, pageMap) || !areStampsIntact(pageMap)) return undefined;
  return (await checkManifest(instanceDir, manifestCrc)).kind === 'intact' ? pageMap : undefined;
}

/**
 * Returns true if the compute's stamps reach back to the LSN of `base`. A compute that uses the same base has nothing
 * to lend, because it keeps all unchanged pages there.
 */
function hasPagesFor({ id, point }: BorrowersBase, pageMap: string): boolean {
  const { stampsLsn, baseId } = readLending(pageMap);
  return stampsLsn !== 0 && stampsLsn <= point.lsn && baseId !== id;
}
