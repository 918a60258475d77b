/**
 * The audit log has one row for each authenticated API request that is not read-only, with its caller and outcome. It
 * also records the platform's automatic changes (automatic-changes.ts).
 *
 * The log is a separate file next to the metadata database (side-file.ts), and must never prevent a change. The
 * response to a request is sent after its row is written.
 *
 * A row has the names of the request's fields but not their values, because some are secrets. The newest `ENTRIES_MAX`
 * rows are retained.
 */
import type { Generated } from 'kysely';
import type { Logger } from '../../base/log.ts';
import { queryBuilder } from '../metadata/query.ts';
import { SideFile, type SideFileKind } from './side-file.ts';

export interface AuditEntry {
  /** Time of the request, in milliseconds since 1970. */
  readonly at: number;
  readonly request_id: string;
  readonly key_id: number;
  /** The API key's name is copied into the audit entry, because the key may be revoked later. */
  readonly key_name: string;
  readonly address: string;
  readonly method: string;
  readonly path: string;
  /** The project that the audited request concerned. Null if it concerned no project or several. */
  readonly project_id: string | null;
  /** JSON with the IDs and names of the changed or created objects, under the API's field names. */
  readonly entity: string;
  /** JSON with the names of the audited request's query parameters and body fields. */
  readonly fields: string;
  readonly status: number;
  readonly error: string | null;
}

export interface AuditRow extends AuditEntry {
  readonly id: number;
}

/** Maximum number of audit log entries. This many take about 30 MB. */
const ENTRIES_MAX = 100_000;
const FILE: SideFileKind = {
  name: 'the audit log',
  version: 1,
  schema: `
  CREATE TABLE entries (
    id INTEGER PRIMARY KEY AUTOINCREMENT, at INTEGER NOT NULL, request_id TEXT NOT NULL, key_id INTEGER NOT NULL,
    key_name TEXT NOT NULL, address TEXT NOT NULL, method TEXT NOT NULL, path TEXT NOT NULL, project_id TEXT,
    entity TEXT NOT NULL, fields TEXT NOT NULL, status INTEGER NOT NULL, error TEXT
  ) STRICT;
  CREATE INDEX entries_project ON entries (project_id, id);
`,
};

const db = queryBuilder<{ entries: AuditEntry & { readonly id: Generated<number> } }>();

export class AuditLog {
  readonly #file: SideFile;
  readonly #log: Logger;
  readonly #entriesMax: number;

  private constructor(file: SideFile, log: Logger, entriesMax: number) {
    this.#log = log;
    this.#file = file;
    this.#entriesMax = entriesMax;
  }

  static open(path: string, log: Logger, entriesMax = ENTRIES_MAX): AuditLog {
    return new AuditLog(new SideFile(path, FILE, log), log, entriesMax);
  }

  add(entry: AuditEntry): void {
    // Also log the entry for a log collector: on Kubernetes, the audit file is lost with its pod.
    this.#log.info({ audit: entry }, 'audit');
    const [added] = this.#file.all(db.insertInto('entries').values(entry).returning('id'));
    this.#file.run(db.deleteFrom('entries').where('id', '<=', added!.id - this.#entriesMax));
  }

  /** Returns the audit log entries with an ID below `beforeId`, newest first. */
  list(
    limit: number,
    { beforeId = Number.MAX_SAFE_INTEGER, projectId }: { beforeId?: number; projectId?: string },
  ): AuditRow[] {
    const entries = db.selectFrom('entries').selectAll().where('id', '<', beforeId).orderBy('id', 'desc').limit(limit);
    return this.#file.all(projectId === undefined ? entries : entries.where('project_id', '=', projectId));
  }

  close(): void {
    this.#file.close();
  }
}
