import { CliError } from '../../base/cli-error.ts';

/**
 * Access to a source server, either through the `pg` package (source-session.ts) or through the installed Postgres
 * programs (libpq.ts).
 */
export interface SourceAccess {
  /** Runs a query that returns a single JSON value, and resolves to that value. */
  readonly ask: (database: string, query: string) => Promise<unknown>;
  /** Finds a pg_dump that can read the server. */
  readonly prepareDump: (serverMajor: number, database: string) => Promise<Dump>;
}

/** Runs pg_dump with the given options, and returns its output. */
export type Dump = (options: readonly string[]) => AsyncIterable<Buffer>;

export interface SourceOptions {
  readonly environment: NodeJS.ProcessEnv;
  /** The path of the pg_dump to use, or of its directory. */
  readonly pgDump: string | undefined;
}

export class NoSuchDatabase extends CliError {}

/** Thrown when the `pg` package cannot connect but libpq might. */
export class LibpqRequired extends CliError {}

export const INSTALL_LIBPQ =
  'requires psql and pg_dump, which were not found: install them (Debian: "apt install postgresql-client"), ' +
  'or specify their directory with --pg-dump';
