/**
 * Who changed what by the API, and what came of it: one row for each request that a key was good for and that is no mere look, and for what the platform changes
 * by itself (own-changes.ts).
 *
 * It is a file of its own beside the state (side-file.ts), and must never keep a change from being made. The answer to a change goes out after its row is written.
 *
 * The values of a request are not in it, as some are secrets, but the names of what was set. The newest ENTRIES_MAX rows are kept.
 */
import type { Generated } from 'kysely';
import type { Logger } from '../../base/log.ts';
import { queryBuilder } from '../state/query.ts';
import { SideFile, type SideFileKind } from './side-file.ts';

export interface AuditEntry {
  /** Milliseconds since 1970. */
  readonly at: number;
  readonly request_id: string;
  readonly key_id: number;
  /** The key may be gone by now. */
  readonly key_name: string;
  readonly address: string;
  readonly method: string;
  readonly path: string;
  /** Null when it was about none, or about several. */
  readonly project_id: string | null;
  /** JSON: ids and names of what was changed or made, as the API calls them. */
  readonly entity: string;
  /** JSON: names of the fields that the request had. */
  readonly fields: string;
  readonly status: number;
  readonly error: string | null;
}

export interface AuditRow extends AuditEntry {
  readonly id: number;
}

/** About 30 MB. */
const ENTRIES_MAX = 100_000;
const FILE: SideFileKind = {
  name: 'the audit log',
  version: 1,
  schema: `
  CREATE TABLE entries (
    id INTEGER PRIMARY KEY AUTOINCREMENT, at INTEGER NOT NULL, request_id TEXT NOT NULL, key_id INTEGER NOT NULL, key_name TEXT NOT NULL, address TEXT NOT NULL,
    method TEXT NOT NULL, path TEXT NOT NULL, project_id TEXT, entity TEXT NOT NULL, fields TEXT NOT NULL, status INTEGER NOT NULL, error TEXT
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
    this.#log.info({ audit: entry }, 'audit'); // For a log collector: on Kubernetes, the file ends with its pod.
    const [added] = this.#file.all(db.insertInto('entries').values(entry).returning('id'));
    this.#file.run(db.deleteFrom('entries').where('id', '<=', added!.id - this.#entriesMax));
  }

  /** The newest first, from below `beforeId`. */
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
