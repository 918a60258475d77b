/**
 * The source of an import: a database on a server (source/server-source.ts) or a dump file (restore/file-source.ts).
 */
import type { DatabaseForm, DatabaseProperties } from './database-properties.ts';

export interface ImportSource {
  /** The source's Postgres major version, if known. */
  readonly major: number | undefined;
  readonly database: string | undefined;
  readonly tables: number;
  /** The approximate size of the source database's dump as a SQL script. */
  readonly bytes: number;
  readonly extensions: readonly string[];
  /** The server's `shared_preload_libraries`, if known. */
  readonly preloadedLibraries?: string | null;
  /** The server's settings of pg_cron that its jobs depend on, if known. */
  readonly schedulerSettings?: Readonly<Record<string, string>>;
  /** The source database's properties, if known. */
  readonly properties?: DatabaseProperties;
  /** The encoding and locale that a dump file names. */
  readonly form?: DatabaseForm | undefined;
  /** Runs a query that returns one JSON value. Absent for a file. */
  readonly ask?: (query: string) => Promise<unknown>;
  /** Notes to show to the user when the import ends. */
  readonly notes: readonly string[];
  /** Returns the whole database as a psql script, in the given encoding if the source can choose one. */
  readonly script: (encoding: string) => AsyncIterable<Buffer>;
}
