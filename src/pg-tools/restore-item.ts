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
  /** One statement, in the dump's encoding. */
  | { readonly kind: 'statement'; readonly sql: Buffer }
  /** A `COPY … FROM stdin` with its data. Data that the caller does not read is skipped. */
  | { readonly kind: 'copy'; readonly sql: Buffer; readonly data: AsyncIterable<Buffer> }
  /** A switch to another database, to which the following items belong. */
  | { readonly kind: 'connect'; readonly database: string };
