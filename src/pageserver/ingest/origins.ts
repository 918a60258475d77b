/**
 * Tracks the progress of replication origins, so that a restarted subscription resumes without applying a change twice.
 * (Postgres: replorigin_redo and replorigin_advance in origin.c. The records are parsed in
 * postgres/replication-origin.ts.)
 */

import { readLsn, writeLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { parseOriginRecord } from '../../postgres/replication-origin.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { KEY_KIND, originKey, prefixRange } from '../key.ts';
import type { TimelineWriter } from '../timeline/timeline-access.ts';
import { encodeImage, encodeTombstone } from '../value.ts';
import { NO_CHANGES } from './change.ts';
import type { Change } from './change.ts';

/** InvalidRepOriginId: the transaction originated on this server. */
const NO_ORIGIN = 0;
/** DoNotReplicateId: a pseudo-origin whose progress is not tracked. */
const NOT_REPLICATED = 0xffff;

export function originChanges(record: WalRecord): readonly Change[] {
  const parsed = parseOriginRecord(record);
  if (parsed.kind === 'drop') return [{ kind: 'drop-origin', origin: parsed.origin }];
  const { origin, remoteLsn, mayGoBack } = parsed;
  return [{ kind: 'advance-origin', origin, remoteLsn, mayGoBack }];
}

/**
 * Returns the change that advances replication origin `origin` to `remoteLsn`. It applies when a transaction that was
 * replicated from that origin commits, aborts or is prepared.
 */
export function replayedChanges(origin: number, remoteLsn: Lsn): readonly Change[] {
  if (origin === NO_ORIGIN || origin === NOT_REPLICATED) return NO_CHANGES;
  return [{ kind: 'advance-origin', origin, remoteLsn, mayGoBack: false }];
}

export class ReplicationOrigins {
  readonly #writer: TimelineWriter;
  /** The remote LSN of each origin. Loaded lazily, because most timelines have no origins. */
  #progress: Map<number, Lsn> | undefined;

  constructor(writer: TimelineWriter) {
    this.#writer = writer;
  }

  advance(origin: number, remoteLsn: Lsn, mayGoBack: boolean, lsn: Lsn): void {
    const progress = this.#known();
    const before = progress.get(origin);
    if (before !== undefined && (before === remoteLsn || (before > remoteLsn && !mayGoBack))) return;
    progress.set(origin, remoteLsn);
    const bytes = Buffer.alloc(8);
    writeLsn(bytes, remoteLsn, 0);
    this.#writer.put(originKey(origin), lsn, encodeImage(bytes));
  }

  drop(origin: number, lsn: Lsn): void {
    if (this.#known().delete(origin)) this.#writer.put(originKey(origin), lsn, encodeTombstone());
  }

  #known(): Map<number, Lsn> {
    this.#progress ??= new Map(
      this.#writer.scan(prefixRange(KEY_KIND.origin)).map(([{ rel: origin }, bytes]) => [origin, readLsn(bytes, 0)]),
    );
    return this.#progress;
  }
}
