/**
 * Wraps a timeline in the interface that timeline/wal-search.ts needs to find WAL records by LSN or by time. The
 * wrappers of its ancestors are created on demand.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import type { TimelineReader } from './timeline-access.ts';
import type { WalIndexChunk } from './wal-index.ts';
import { type IndexedTimeline, oldestRetainedState } from './wal-search.ts';

/** The members of `Timeline` that are needed to find a WAL record by LSN or by time. */
interface SearchableTimeline extends TimelineReader {
  readonly branchLsn: Lsn;
  readonly horizon: { readonly lsn: Lsn } | undefined;
  readonly ancestor: SearchableTimeline | undefined;
  readonly indexTail?: () => WalIndexChunk | undefined;
}

const UNIX_TO_POSTGRES_EPOCH_MS = 946_684_800_000;

export class Indexed implements IndexedTimeline {
  readonly reader: SearchableTimeline;

  constructor(timeline: SearchableTimeline) {
    this.reader = timeline;
  }

  get startLsn(): Lsn {
    return this.reader.branchLsn;
  }

  get horizonLsn(): Lsn | undefined {
    return this.reader.horizon?.lsn;
  }

  get tail(): WalIndexChunk | undefined {
    return this.reader.indexTail?.();
  }

  get ancestor(): IndexedTimeline | undefined {
    const { ancestor } = this.reader;
    return ancestor === undefined ? undefined : new Indexed(ancestor);
  }
}

/**
 * Returns the LSN at which a retention period begins. Its times are in milliseconds since 1970. Returns undefined if
 * the period begins before all known commits.
 */
export function retentionStartLsn(timeline: IndexedTimeline, sinceMs: number, untilMs: number): Lsn | undefined {
  const toPostgresUs = (ms: number): number => (ms - UNIX_TO_POSTGRES_EPOCH_MS) * 1000;
  const { kind, lsn } = oldestRetainedState(timeline, toPostgresUs(sinceMs), toPostgresUs(untilMs));
  return kind === 'present' || kind === 'future' ? lsn : undefined;
}
