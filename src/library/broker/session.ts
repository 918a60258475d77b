/** The broker's interfaces to its clients and to the platform. */
import type { RowDifference } from '../../api/v2/diffs.ts';

/** A branch with an endpoint. */
export interface Database {
  readonly id: string;
  readonly name: string;
  readonly endpointId: string;
  readonly url: string;
}

/**
 * The result of claiming a template. For `build`, the caller must set the database up, and then finish or fail the
 * template.
 */
export type Claim = { readonly kind: 'built'; readonly id: string } | ({ readonly kind: 'build' } & Database);

/** One client's session with a broker. Arguments and results are JSON, and all IDs are branch IDs. */
export interface Session {
  /** Waits while another client builds the template, and rejects if that client's setup fails. */
  claimTemplate(hash: string): Promise<Claim>;
  /** Completes a template build, and returns the template's ID. */
  finishTemplate(id: string): Promise<string>;
  failTemplate(id: string, message: string): Promise<void>;
  /** Sets the size of the template's pool, which fills in the background. */
  fillPool(templateId: string, size: number): Promise<void>;
  lease(parentId: string): Promise<Database>;
  diff(id: string): Promise<RowDifference>;
  /** Preserves a leased database, and returns a message that says how to connect to it. */
  keep(id: string): Promise<string>;
  release(id: string): Promise<void>;
  /** Deletes the session's leases and unfinished templates. */
  close(): Promise<void>;
}

/** Hooks for the behaviour that differs between a private and a shared platform. */
export interface BrokerHost {
  /** Returns the host to connect to, if the host in the platform's connection string is not reachable. */
  clientHost?(url: string): string | undefined;
  /** Runs before the setup of a template. */
  prepare?(database: Database): Promise<void>;
  /** Runs after the setup of a template, and rejects if the setup may be incomplete. */
  verify?(database: Database): Promise<void>;
  /** Wakes a database of a pool. By default, the API starts its endpoint. */
  warm?(database: Database): Promise<void>;
  /** Returns instructions for connecting to a preserved database. */
  describeKept(database: Database): string;
}
