/**
 * Finds a lender for each primary that starts on this host (compute/lending.ts). The lender is the compute of the
 * branch that wrote the WAL up to the LSN of the borrower's base. That is usually the parent, whether it runs or is
 * suspended. The search runs in the background, and the borrower fetches pages from the pageserver until it has ended.
 */
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { StrataError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import type { Compute } from '../compute/compute.ts';
import { type BorrowersBase, lendKeptCache } from '../compute/lending.ts';
import { listIfExists, readCacheMark } from '../compute/pgdata/cache.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';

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

export class Lenders {
  readonly #options: LendersOptions;
  readonly #isOn = isBorrowingOn();
  /** The timeline of each primary that has run on this host, by endpoint ID. */
  readonly #timelines = new Map<string, string>();
  #keptCachesRead: Promise<void> | undefined;

  constructor(options: LendersOptions) {
    this.#options = options;
  }

  /** Call when a primary has started. Lets it borrow pages if it has a lender. Never rejects. */
  async serve(borrower: Compute): Promise<void> {
    const { endpointId, timelineId, hasNoClients } = borrower.spec;
    this.#timelines.set(endpointId, timelineId);
    const base = borrower.sharedBase;
    // A compute without clients serves a diff or merge, which reads too few pages to justify a checkpoint.
    if (!this.#isOn || hasNoClients || base === undefined || base.point.timelineId === timelineId) return;
    const log = this.#options.log.child({ endpoint: endpointId });
    for (let attempt = 0; attempt < ATTEMPTS && !borrower.isStopping; attempt++) {
      try {
        const lender = await this.#find(base);
        if (lender !== undefined && borrower.borrowFrom(lender))
          log.info({ lender, lsn: formatLsn(base.point.lsn) }, 'borrowing pages from another compute');
        return;
      } catch (error) {
        log.debug({ err: error }, 'could not borrow pages from another compute');
      }
    }
  }

  /** Call when an endpoint's files are deleted. */
  forget(endpointId: string): void {
    this.#timelines.delete(endpointId);
  }

  /** Resolves to the path of the page map of a lender that is ready for `base`. */
  async #find(base: BorrowersBase): Promise<string | undefined> {
    const { computesDir, primaryOf, endsAt } = this.#options;
    const { timelineId } = base.point;
    const primary = await primaryOf(timelineId);
    if (primary !== undefined) return primary.lender.lendTo(base);
    if (endsAt === undefined) return undefined;
    await (this.#keptCachesRead ??= this.#readKeptCaches());
    for (const [endpointId, its] of this.#timelines) {
      if (its !== timelineId) continue;
      const cacheDir = join(computesDir, endpointId);
      const mark = readCacheMark(cacheDir);
      if (mark?.timelineId !== timelineId) continue;
      const pageMap = await lendKeptCache(cacheDir, mark, base);
      if (pageMap !== undefined && (await endsAt(timelineId, mark.endLsn))) return pageMap;
    }
    // The lender may have been woken while its kept cache was being checked.
    return (await primaryOf(timelineId))?.lender.lendTo(base);
  }

  /** Notes the timelines of the caches that were kept before this process started. */
  async #readKeptCaches(): Promise<void> {
    const { computesDir } = this.#options;
    for (const endpointId of listIfExists(computesDir)) {
      if (this.#timelines.has(endpointId)) continue;
      const mark = readCacheMark(join(computesDir, endpointId));
      if (mark !== undefined) this.#timelines.set(endpointId, mark.timelineId);
      await yieldToOthers();
    }
  }
}

function isBorrowingOn(): boolean {
  const value = process.env['STRATA_BORROWING'] || 'on';
  if (value === 'on' || value === 'off') return value === 'on';
  throw new StrataError('bad-request', `STRATA_BORROWING is ${JSON.stringify(value)}: set it to "on" or "off"`);
}
