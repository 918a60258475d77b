/** The API's view of database imports from a server or a dump. orchestration/admin/database-imports.ts runs them. */
import type { Readable } from 'node:stream';
import type { JobRunner } from './jobs/job.ts';
import type { DatabaseImport } from './v2/imports.ts';

/** An existing Postgres database of a branch, which receives the imported data. */
export interface ImportTarget {
  readonly projectId: string;
  readonly branchId: string;
  /** The database's name. It may be omitted if the branch has only one. */
  readonly database: string | undefined;
  /** If true, the import proceeds even if the database is not empty. */
  readonly isIntoNonempty: boolean;
}

export interface DatabaseImportRequest {
  readonly name: string;
  /** The database to import into. If absent, a new project is created. */
  readonly target?: ImportTarget | undefined;
  /**
   * The connection string of the Postgres server to import from. If absent, the import uses a dump file, which the
   * caller must upload next.
   */
  readonly connectionString?: string;
}

export interface DatabaseImportAdmin {
  /** Lists the imports, latest first. */
  list(): readonly DatabaseImport[];
  /**
   * Starts an import. Throws `bad-request` for an invalid connection string, and `conflict` if too many imports are in
   * progress.
   */
  begin(request: DatabaseImportRequest, jobs: JobRunner): DatabaseImport;
  /**
   * Receives one part of a dump file of `size` bytes. The import begins after the last part. Throws `conflict` if the
   * part is out of order.
   */
  receive(
    id: string,
    part: Readable,
    place: { readonly offset: number; readonly size: number },
  ): Promise<DatabaseImport>;
  /**
   * Cancels the import, and resolves when it has been cleaned up. An import that has already ended is removed from the
   * list.
   */
  cancel(id: string): Promise<DatabaseImport>;
  /** Calls `onChange` whenever a database import changes. Returns a function that unsubscribes. */
  watch(onChange: () => void): () => void;
}
