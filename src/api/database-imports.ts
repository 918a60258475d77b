/** The API's view of database imports from a server or a dump. orchestration/admin/database-imports.ts runs them. */
import type { Readable } from 'node:stream';
import type { JobRunner } from './jobs/job.ts';
import type { DatabaseImport, DatabaseImportOptions } from './v2/imports.ts';

/** A request with its defaults filled in. It has both `project_id` and `branch_id`, or neither. */
export type DatabaseImportRequest = DatabaseImportOptions & {
  readonly name: string;
  readonly acceptsOtherLocale?: boolean;
};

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
