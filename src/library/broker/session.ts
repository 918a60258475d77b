/** The interfaces between the broker, which provides test databases, and its clients and the platform. */
import type { Acceptance } from '../../api/access/risks.ts';
import type { Database as ListedDatabase } from '../../api/v2/databases.ts';
import type { RowDifference } from '../../api/v2/diffs.ts';

/** A test database: a branch together with the endpoint through which it is reached. */
export interface Database {
  readonly id: string;
  readonly name: string;
  readonly endpointId: string;
  readonly url: string;
}

/**
 * The result of requesting a template database for tests. For `build`, the caller must set the database up, and then
 * report success or failure.
 */
export type Claim = { readonly kind: 'built'; readonly id: string } | ({ readonly kind: 'build' } & Database);

/**
 * One test process's session with the broker that provides its databases. Arguments and results are JSON, and all IDs
 * are branch IDs.
 */
export interface Session {
  /** Waits while another client builds the template, and rejects if that client's setup fails. */
  claimTemplate(hash: string, options: { readonly superuser?: boolean | undefined }): Promise<Claim>;
  /** Completes a template build, and returns the template's ID. */
  finishTemplate(id: string): Promise<string>;
  failTemplate(id: string, message: string): Promise<void>;
  /**
   * Sets how many spare copies of the template database are started ahead of use. They are created in the background.
   */
  fillPool(templateId: string, size: number): Promise<void>;
  lease(parentId: string): Promise<Database>;
  diff(id: string): Promise<RowDifference>;
  /** Preserves a leased database, and returns a message that says how to connect to it. */
  keep(id: string): Promise<string>;
  release(id: string): Promise<void>;
  /** Deletes the test databases that the session has leased, and its unfinished templates. */
  close(): Promise<void>;
}

/**
 * Discards a test's changes, so that its branch can serve another test under a new URL. Returns undefined if that is
 * impossible. If the promise resolves to undefined or rejects, the URL no longer works, and the branch must be deleted.
 */
export type Recycle = (database: Database) => Promise<Database | undefined> | undefined;

/**
 * Hooks for the behaviour that differs between a private platform, which the test library starts, and an existing
 * shared one.
 */
export interface BrokerHost {
  /** Returns the host to connect to, if the host in the platform's connection string is not reachable. */
  clientHost?(url: string): string | undefined;
  /** Returns the role of a lease's connection string. The default is the role that can run migrations. */
  readonly roleOf?: (database: ListedDatabase) => string | undefined;
  /** The risks that each new branch accepts. */
  readonly acceptance?: Acceptance;
  /** Returns `url` with the parameters that verify the platform's certificate. */
  verified?(url: string): Promise<string>;
  /**
   * Runs before the user's `setup` function fills a template database. Without this hook, the role of the database
   * cannot become a superuser.
   */
  prepare?(database: Database, superuser: boolean): Promise<void>;
  /**
   * Runs after the user's `setup` function has filled a template database, and rejects if the setup may be incomplete.
   */
  verify?(database: Database): Promise<void>;
  /**
   * Starts the compute of a test database, unless it is running. Without this hook, the API starts the computes of
   * spares, and any other compute starts at its first connection.
   */
  wake?(database: Database): Promise<void>;
  /** Warms up a spare test database, so that its first session is faster. */
  warm?(database: Database): Promise<void>;
  /** Returns the function that resets a test database for reuse. Called before the database's first connection. */
  recyclerOf?(database: Database): Recycle;
  /** Makes the commits of a test database durable before it is preserved. Never rejects. */
  flush?(database: Database): Promise<void>;
  /** Returns instructions for connecting to a preserved test database. */
  describeKept(database: Database): string;
}
