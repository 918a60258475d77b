/** The interfaces of the broker: to its clients, and to the platform that it uses. */
import type { RowDifference } from '../../api/v2/diffs.ts';

/** A branch with an endpoint. */
export interface Database {
  readonly id: string;
  readonly name: string;
  readonly endpointId: string;
  readonly url: string;
}

/** `build`: the caller must set the database up, and then finish or fail the template. */
export type Claim = { readonly kind: 'built'; readonly id: string } | ({ readonly kind: 'build' } & Database);

/** One client's use of a broker. Arguments and results are JSON, and IDs are those of branches. */
export interface Session {
  /** Waits while another client builds the template, and rejects if that client's setup fails. */
  claimTemplate(hash: string): Promise<Claim>;
  /** Returns the ID of the template. */
  finishTemplate(id: string): Promise<string>;
  failTemplate(id: string, message: string): Promise<void>;
  /** Sets the size of the template's pool, which fills in the background. */
  fillPool(templateId: string, size: number): Promise<void>;
  lease(parentId: string): Promise<Database>;
  diff(id: string): Promise<RowDifference>;
  /** Returns a message that says how to connect. */
  keep(id: string): Promise<string>;
  release(id: string): Promise<void>;
  /** Deletes the session's leases and unfinished templates. */
  close(): Promise<void>;
}

/** What differs between a private and a shared platform. */
export interface BrokerHost {
  /** The host to connect to, if that of the platform's connection string is not reachable. */
  clientHost?(url: string): string | undefined;
  /** Runs before the setup of a template. */
  prepare?(database: Database): Promise<void>;
  /** Runs after the setup of a template, and rejects if the setup may be incomplete. */
  verify?(database: Database): Promise<void>;
  /** Wakes a database of a pool. By default, the API starts its endpoint. */
  warm?(database: Database): Promise<void>;
  /** Lines that say how to connect. */
  describeKept(database: Database): string;
}
