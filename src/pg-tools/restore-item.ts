/**
 * The types of the items that make up a dump, such as statements and COPY data. sql-script.ts parses them, and
 * restore.ts runs them.
 */

/** An entry of a dump, with pg_dump's kind (such as `TABLE`, `TABLE DATA` or `ACL`) and name. */
export interface DumpEntry {
  readonly kind: string;
  readonly name: string;
  /** The object's owner. Empty if the object has no owner or the dump omits it. */
  readonly owner: string;
}

export type RestoreItem =
  /**
   * The start of a dump entry, to which the following items belong. A script that pg_dump did not write has no entries.
   */
  | { readonly kind: 'entry'; readonly entry: DumpEntry }
  /** The end of pg_dump's output. Anything that follows was appended to the dump. */
  | { readonly kind: 'end' }
  /** The source's own SRIDs of PostGIS, as a JSON array of rows (early-srids.ts). */
  | { readonly kind: 'srids'; readonly json: string }
  /** The first line of the messages that precede pg_dump's output. */
  | { readonly kind: 'not-sql'; readonly text: string; readonly line: number }
  /** One statement, in the dump's encoding. With `lastLine`, the INSERT statements that start up to that line. */
  | { readonly kind: 'statement'; readonly sql: Buffer; readonly line: number; readonly lastLine?: number }
  /** A `COPY … FROM stdin` with its data. Data that the caller does not read is skipped. */
  | { readonly kind: 'copy'; readonly sql: Buffer; readonly line: number; readonly data: AsyncIterable<Buffer> }
  /** A new connection, to which the following items belong. Undefined stands for the previous database or user. */
  | { readonly kind: 'connect'; readonly database: string | undefined; readonly user: string | undefined };
