/**
 * The audit log, in the metadata table `audit_entries`. It records changes, reads of secrets and rows, sign-ins and
 * rejected requests. An entry has the names of a request's fields but not their values, because some are secrets.
 *
 * Invariants:
 * - A change is never durable without its entry, because one transaction writes both (`begin`).
 * - An event that changes nothing has one entry per hour, with a count of its repetitions (`addOnce`).
 * - Rejected and failed requests are counted in memory, in a bounded number of entries per key and hour (`count`).
 * - Counts are written by `save`, so a crash loses those of the last few seconds.
 * - Entries are deleted only by age.
 */
import { randomUUID } from 'node:crypto';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import type { Logger } from '../../base/log.ts';
import { storable } from '../metadata/audit-and-usage/writes.ts';
import type { Metadata, MetadataChange, Row } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';
import { Settings } from '../metadata/settings.ts';

export type AuditRow = Row<'audit_entries'>;
export type AuditEntry = Omit<AuditRow, 'sequence' | 'id' | 'at' | 'last_at' | 'count'>;

export interface AuditFilter {
  /** Selects only the audit entries that are older than the entry with this time and sequence number. */
  readonly before?: Pick<AuditRow, 'at' | 'sequence'> | undefined;
  readonly projectIds?: readonly string[] | undefined;
  readonly kind?: AuditRow['kind'] | undefined;
  readonly userName?: string | undefined;
}

/** The audit log entry of a change that is still running. */
export interface PendingEntry {
  /**
   * Runs `work`, and stores the audit entry in the first metadata transaction that `work` commits, even if that comes
   * after an `await`.
   */
  run<T>(work: () => T): T;
  /**
   * Stores the audit entry immediately. Use it for a change that might not write any metadata, and so has no
   * transaction to store the entry in.
   */
  store(): void;
  /**
   * Adds the change's outcome to its audit entry. Returns false if the entry was never stored, because nothing changed.
   * Never throws.
   */
  finish(outcome?: () => AuditEntry): boolean;
}

/** The `status` of an audit entry whose change is still running, or was interrupted by a crash. */
export const STATUS_UNKNOWN = 0;
/** The key ID of entries that no valid API key caused. No real key has it. */
export const NO_KEY_ID = 0;

const HOUR_MS = 3_600_000;
const DEFAULT_RETENTION_DAYS = 365;
/**
 * How many different failed requests of one API key get their own audit entry within an hour. The key's further
 * failures share one entry per HTTP status.
 */
const DISTINCT_FAILURES_MAX = 10;
/**
 * The maximum number of audit entries whose repeats are counted in memory, which bounds memory use. At this limit, all
 * of them are forgotten, and later repeats get new entries.
 */
const TALLIES_MAX = 20_000;
const DELETE_BATCH_SIZE = 5_000;

/** An audit entry that counts repeats of the same event, and whose count can still grow. */
interface Tally {
  readonly id: string;
  /** The audit entry's row, while it exists only in memory. Undefined once the row is stored. */
  unstored: StoredEntry | undefined;
  count: number;
  lastAt: number;
}

type StoredEntry = Omit<AuditRow, 'sequence'>;

interface AuditParts {
  readonly metadata: Metadata;
  readonly disk: DiskMonitor | undefined;
  readonly now: () => number;
  readonly log: Logger;
}

export class AuditLog {
  readonly #metadata: Metadata;
  readonly #disk: DiskMonitor | undefined;
  readonly #now: () => number;
  readonly #log: Logger;
  /**
   * The audit entries of the current hour whose repeats are being counted, keyed by a string that identifies the event.
   */
  readonly #tallies = new Map<string, Tally>();
  /** The number of different failures in the current hour, by key ID. */
  readonly #failureCounts = new Map<number, number>();
  readonly #unsaved = new Set<Tally>();
  #hour = 0;
  #nextDeletionAtMs = 0;

  constructor({ metadata, disk, now, log }: AuditParts) {
    this.#disk = disk;
    this.#metadata = metadata;
    this.#now = now;
    this.#log = log;
  }

  /** Stores an entry, in the open transaction if there is one. */
  add(entry: AuditEntry): void {
    this.#insert(this.#rowOf(entry));
  }

  /**
   * Prepares the audit entry for a change that is about to run. `describe` builds the entry, and receives the metadata
   * changes of the transaction that stores it.
   */
  begin(describe: (changes: readonly MetadataChange[]) => AuditEntry): PendingEntry {
    const metadata = this.#metadata;
    let row: StoredEntry | undefined;
    let isStored = false;
    const companion = {
      isPending: true,
      write: (changes: readonly MetadataChange[]) => {
        row = this.#rowOf(describe(changes));
        metadata.insert('audit_entries', row);
      },
      committed: () => {
        companion.isPending = false;
        isStored = true;
      },
    };
    return {
      run: (work) => metadata.withFirstChange(companion, work),
      store: () => {
        companion.write([]);
        companion.committed();
      },
      finish: (outcome) => {
        companion.isPending = false;
        if (!isStored) return false;
        try {
          const change = outcome === undefined ? {} : storable(outcome());
          this.#log.info({ audit: { ...row, ...change } }, 'audit');
          metadata.update('audit_entries', row!.id, change);
        } catch (error) {
          this.#log.error({ err: error, audit: row }, 'could not add the outcome of a change to the audit log');
        }
        return true;
      },
    };
  }

  /**
   * Records an event that changed nothing, such as a read, in the audit log. Throws if the entry cannot be stored. If
   * the current hour already has an entry with this `identity`, only increments that entry's count.
   */
  addOnce(identity: string, describe: () => AuditEntry): void {
    if (this.#repeat(identity)) return;
    const row = this.#rowOf(describe());
    this.#insert(row);
    this.#tallies.set(identity, { id: row.id, unstored: undefined, count: 1, lastAt: row.at });
  }

  /**
   * Counts a rejected or failed request for the audit log. The count stays in memory until `save` is called. Requests
   * with the same API key, status and `target` share one entry, which describes the first of them. If `target` is
   * undefined, requests with the same key and status share one.
   */
  count(keyId: number, status: number, target: string | undefined, describe: (isShared: boolean) => AuditEntry): void {
    const shared = `failure ${keyId} ${status}`;
    const own = `${shared} ${target}`;
    if (this.#repeat(own)) return;
    const distinctCount = this.#failureCounts.get(keyId) ?? 0;
    const isShared = target === undefined || distinctCount >= DISTINCT_FAILURES_MAX;
    if (isShared && this.#repeat(shared)) return;
    // Bound the memory for unsaved audit entries by dropping this one. That happens only if `save` keeps failing.
    if (this.#unsaved.size >= TALLIES_MAX) return;
    if (!isShared) this.#failureCounts.set(keyId, distinctCount + 1);
    const row = this.#rowOf(describe(isShared));
    const tally = { id: row.id, unstored: row, count: 1, lastAt: row.at };
    this.#log.info({ audit: row }, 'audit');
    this.#tallies.set(isShared ? shared : own, tally);
    this.#unsaved.add(tally);
  }

  /**
   * Stores the audit entries whose repeat counts have changed, in one transaction. After a failure, the next call tries
   * again.
   */
  save(): void {
    // On a full disk, leave the audit entries' counts in memory. Writing them would use up the disk space that is
    // reserved for emergencies.
    if (this.#unsaved.size === 0 || this.#disk?.level === 'exhausted') return;
    const metadata = this.#metadata;
    try {
      metadata.transaction(() => {
        for (const { id, unstored, count, lastAt } of this.#unsaved) {
          if (unstored === undefined) metadata.update('audit_entries', id, { count, last_at: lastAt });
          else metadata.insert('audit_entries', { ...unstored, count, last_at: lastAt });
        }
      });
    } catch (error) {
      return this.#log.error({ err: error }, 'could not write the counts of the audit log');
    }
    for (const tally of this.#unsaved) tally.unstored = undefined;
    this.#unsaved.clear();
  }

  /** Returns stored entries, newest first. */
  list(limit: number, { before, projectIds, kind, userName }: AuditFilter = {}): AuditRow[] {
    if (projectIds?.length === 0) return [];
    let query = db.selectFrom('audit_entries').selectAll();
    if (before !== undefined) {
      query = query
        .where('at', '<=', before.at)
        .where((eb) => eb('at', '<', before.at).or('sequence', '<', before.sequence));
    }
    if (projectIds !== undefined) query = query.where('project_id', 'in', projectIds);
    if (kind !== undefined) query = query.where('kind', '=', kind);
    if (userName !== undefined) query = query.where('user_name', '=', userName);
    return this.#metadata.all(query.orderBy('at', 'desc').orderBy('sequence', 'desc').limit(limit));
  }

  get retentionDays(): number {
    return Number(new Settings(this.#metadata).get('audit-retention-days') ?? DEFAULT_RETENTION_DAYS);
  }

  set retentionDays(days: number) {
    new Settings(this.#metadata).set('audit-retention-days', String(days));
    this.#nextDeletionAtMs = 0;
  }

  /** Deletes a batch of expired entries. Once none is left, does nothing for an hour. */
  deleteExpired(): void {
    const nowMs = this.#now();
    if (nowMs < this.#nextDeletionAtMs) return;
    const expired = db
      .selectFrom('audit_entries')
      .select('sequence')
      .where('at', '<', nowMs - this.retentionDays * 24 * HOUR_MS)
      .limit(lit(DELETE_BATCH_SIZE));
    const count = this.#metadata.has(expired)
      ? this.#metadata.run(db.deleteFrom('audit_entries').where('sequence', 'in', expired))
      : 0;
    if (count < DELETE_BATCH_SIZE) this.#nextDeletionAtMs = nowMs + HOUR_MS;
  }

  /**
   * Counts a repeated event in the audit entry that the current hour already has for `identity`. Returns false if there
   * is no such entry.
   */
  #repeat(identity: string): boolean {
    const nowMs = this.#now();
    const hour = Math.floor(nowMs / HOUR_MS);
    if (hour !== this.#hour || this.#tallies.size >= TALLIES_MAX) {
      this.#hour = hour;
      this.#tallies.clear();
      this.#failureCounts.clear();
    }
    const tally = this.#tallies.get(identity);
    if (tally === undefined) return false;
    tally.count++;
    tally.lastAt = nowMs;
    this.#unsaved.add(tally);
    return true;
  }

  #rowOf(entry: AuditEntry): StoredEntry {
    const at = this.#now();
    return { id: randomUUID(), at, last_at: at, count: 1, ...storable(entry) };
  }

  #insert(row: StoredEntry): void {
    this.#metadata.insert('audit_entries', row);
    this.#log.info({ audit: row }, 'audit');
  }
}
