/** The metadata tables of the audit log and the consumption history (tables.ts). */
import type { Generated } from 'kysely';
import type { AuditKind } from '../../../api/access/audit-kinds.ts';

export interface HistoryTables {
  readonly audit_entries: AuditEntriesTable;
  readonly consumption_periods: ConsumptionPeriodsTable;
  /** The LSN up to which the WAL of each timeline has been metered. */
  readonly consumption_lsns: { readonly timeline_id: string; readonly lsn: number };
  /**
   * The times at which consumption metering began. Importing a consumption file adds a row with that file's start time,
   * which also marks the file as imported.
   */
  readonly consumption_beginnings: { readonly at: number };
}

/**
 * The audit log. Each entry stores the names of its API key and user as well as their IDs, because keys and users may
 * be removed later.
 */
interface AuditEntriesTable {
  /** The API shows this number as the entry's ID. */
  readonly sequence: Generated<number>;
  readonly id: string;
  readonly at: number;
  readonly kind: AuditKind;
  readonly request_id: string;
  readonly key_id: number;
  readonly key_name: string;
  readonly user_id: string | null;
  readonly user_name: string | null;
  readonly address: string;
  readonly method: string;
  readonly path: string;
  /** The project whose maintainers can see the entry. Null if it concerned no project or several. */
  readonly project_id: string | null;
  /** JSON with the IDs and names of the objects concerned, under the API's field names. */
  readonly entity: string;
  /** JSON with the names of the request's query parameters and body fields. */
  readonly fields: string;
  readonly status: number;
  readonly error: string | null;
  /** How often the event occurred from `at` to `last_at`. */
  readonly count: number;
  readonly last_at: number;
}

/** The usage of one branch in one hour, day or month (UTC). */
interface ConsumptionPeriodsTable {
  readonly project_id: string;
  readonly unit: 'hour' | 'day' | 'month';
  readonly start: number;
  readonly branch_id: string;
  readonly active_ms: number;
  /** Active time multiplied by the endpoint's size in compute units. */
  readonly compute_ms: number;
  readonly written_bytes: number;
  readonly stored_byte_hours: number;
  /** The largest storage size that was measured in the period. */
  readonly stored_bytes: number;
}
