/**
 * Finds a lender for each primary that starts on this host (compute/lending.ts). The lender is the compute of the
 * branch that wrote the WAL up to the LSN of the borrower's base. That is usually the parent, whether it runs or is
 * suspended. The search runs in the background, and the borrower fetches pages from the pageserver until it has ended.
 *
 * A running lender writes its dirty buffers only once the borrower's base fills, which shows that the borrower misses
 * pages. The writes thus do not compete with the start of a branch, or with its first small queries.
 *
 * Only the endpoints that the control plane names can lend, because the borrower can read their whole directories.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import pRetry from 'p-retry';
import type { ComputeSpec } from '../api/control.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { tunable } from '../base/process/tunable.ts';
import type { Compute } from '../compute/compute.ts';
import { type BorrowersBase, lendKeptCache } from '../compute/lending.ts';
import { allocatedBaseBytes } from '../compute/pgdata/base-files.ts';
import { readCacheMark } from '../compute/pgdata/cache.ts';
import { readCacheUse, readLending } from '../compute/pgdata/page-map.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { BLOCK_SIZE } from '../postgres/page-size.ts';

export interface LendersOptions {
  readonly computesDir: string;
  /** Resolves to the timeline's primary on this host, after any start or stop of it has finished. */
  readonly primaryOf: (timelineId: string) => Promise<Compute | undefined>;
  /**
   * Resolves to true if the timeline ends at `lsn`. Undefined in a cluster, where an agent may not ask about a timeline
   * that it does not run. Kept caches then do not lend.
   */
  readonly endsAt: ((timelineId: string, lsn: Lsn) => Promise<boolean>) | undefined;
  readonly log: Logger;
}

/** A search is repeated after an error, because the lender may have been suspended or woken during the search. */
const ATTEMPTS = 3;
/** How much a borrower fetches into its base before the lender writes its dirty buffers. */
const DEMAND_BYTES = tunable('LENDING_DEMAND_BYTES', 1024 ** 2);
const POLL_MS = { min: 10, max: 1000 };

export class Lenders {
  readonly #options: LendersOptions;
  readonly #isOn = isBorrowingOn();

  constructor(options: LendersOptions) {
    this.#options = options;
  }

  /** Returns the directories of the endpoints on this host from which a compute that is about to start may borrow. */
  directoriesFor({ sharing, hasNoClients, readOnly }: ComputeSpec): string[] {
    // A compute without clients serves a diff or merge, which reads too few pages to need a lender.
    if (!this.#isOn || hasNoClients || readOnly || sharing === undefined) return [];
    return sharing.lenderEndpointIds
      .map((id) => join(this.#options.computesDir, id))
      .filter((path) => existsSync(path));
  }

  /** Call when a primary has started. Lets it borrow pages if one of `lenderDirs` has a lender. Never rejects. */
  async serve(borrower: Compute, lenderDirs: readonly string[]): Promise<void> {
    const { endpointId, timelineId } = borrower.spec;
    const base = borrower.sharedBase;
    if (lenderDirs.length === 0 || base === undefined || base.point.timelineId === timelineId) return;
    const log = this.#options.log.child({ endpoint: endpointId });
    const borrow = async (): Promise<void> => {
      if (borrower.isStopping) return;
      try {
        const lender = await this.#find(base, lenderDirs);
        if (lender !== undefined && borrower.borrowFrom(lender))
          log.info({ lender, lsn: formatLsn(base.point.lsn) }, 'borrowing pages from another compute');
      } catch (error) {
        log.debug({ err: error }, 'could not borrow pages from another compute');
        // p-retry would give up after a TypeError.
        throw toStrataError(error);
      }
    };
    await pRetry(borrow, { retries: ATTEMPTS - 1, minTimeout: 0 }).catch(() => {});
    await this.#writeOnDemand(borrower, base, log).catch((error: unknown) =>
      log.debug({ err: error }, 'the lender could not write its dirty buffers'),
    );
  }

  async #writeOnDemand(
    borrower: Compute,
    base: BorrowersBase & { readonly directory: string },
    log: Logger,
  ): Promise<void> {
    if (borrower.isStopping || !readLending(borrower.pageMap).isBorrowing) return;
    const lender = (await this.#options.primaryOf(base.point.timelineId))?.lender;
    // The base's size includes read-ahead and prewarming. The misses include the pages that a scan does not store.
    const missedBytes = (): number =>
      allocatedBaseBytes(base.directory) + (readCacheUse(borrower.pageMap)?.misses ?? 0) * BLOCK_SIZE;
    const [startMs, startBytes] = [performance.now(), missedBytes()];
    while (!borrower.isStopping && lender?.canWriteFor(base) === true) {
      if (missedBytes() - startBytes >= DEMAND_BYTES) {
        await lender.writeFor(base);
        break;
      }
      const pauseMs = Math.min(POLL_MS.min + (performance.now() - startMs) / 50, POLL_MS.max);
      await sleep(pauseMs, undefined, { ref: false });
    }
    if (!borrower.isStopping) log.info('the lender has no more dirty buffers to write');
  }

  /** Resolves to the path of the page map of a lender that is ready for `base`. */
  async #find(base: BorrowersBase, lenderDirs: readonly string[]): Promise<string | undefined> {
    const { computesDir, primaryOf, endsAt } = this.#options;
    const { timelineId } = base.point;
    const lendRunning = (compute: Compute | undefined): Promise<string | undefined> | undefined =>
      compute !== undefined && lenderDirs.includes(join(computesDir, compute.spec.endpointId))
        ? compute.lender.lendTo(base)
        : undefined;
    const primary = await primaryOf(timelineId);
    if (primary !== undefined) return lendRunning(primary);
    if (endsAt === undefined) return undefined;
    for (const cacheDir of lenderDirs) {
      const mark = readCacheMark(cacheDir);
      if (mark?.timelineId !== timelineId) continue;
      const pageMap = await lendKeptCache(cacheDir, mark, base);
      if (pageMap !== undefined && (await endsAt(timelineId, mark.endLsn))) return pageMap;
    }
    // The lender may have been woken while its kept cache was being checked.
    return lendRunning(await primaryOf(timelineId));
  }
}

function isBorrowingOn(): boolean {
  const value = process.env['STRATA_BORROWING'] || 'on';
  if (value === 'on' || value === 'off') return value === 'on';
  throw new StrataError('bad-request', `STRATA_BORROWING is ${JSON.stringify(value)}: set it to "on" or "off"`);
}
