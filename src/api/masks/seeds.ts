/**
 * What Strata remembers of a reference: a branch on which only an application's migrations and seeds ran. It is stored
 * with the masking rules. It has digests instead of values, and never leaves the control plane and the mask worker.
 */

/** The cell is NULL. */
export const NULL_CELL = '';
/** The cell may hold a credential. It has no digest, so nothing ever equals it. */
export const WITHHELD_CELL = '?';

/** The seed rows of one database. */
export interface Seeds {
  /** The key of the digests. */
  readonly salt: string;
  /** The tables that have rows. */
  readonly tables: readonly SeedTable[];
}

export interface SeedTable {
  readonly schema: string;
  readonly name: string;
  readonly columns: readonly SeedColumn[];
  /** The sets of columns that identify a row. */
  readonly keys: readonly (readonly string[])[];
  /** For each column, a digest, `NULL_CELL` or `WITHHELD_CELL`. */
  readonly rows: readonly (readonly string[])[];
  /** Present only until the seeds are fitted to a source. */
  readonly people?: readonly NamedPeople[];
}

/** A column that names several people, with the digest of one cell for each of them. */
export interface NamedPeople {
  readonly column: string;
  readonly digests: readonly string[];
}

export interface SeedColumn {
  readonly name: string;
  /** `id` is an integer or a UUID. `time` is a timestamp, which differs between two installations. */
  readonly kind: 'id' | 'time' | 'text' | 'binary' | 'other';
  /** True if the digests are of the values in lower case, because a unique key ignores case. */
  readonly isFolded: boolean;
  /** The ID that the column references. */
  readonly parent?: { readonly schema: string; readonly table: string; readonly column: string };
}

/** Seeds by the name of their database. */
export type SeedsByDatabase = readonly (readonly [database: string, seeds: Seeds])[];

/** With `salt`, reads a reference. With `taken`, fits the result to the databases and IDs of a source. */
export type SeedRequest = { readonly salt: string } | { readonly taken: SeedsByDatabase };
