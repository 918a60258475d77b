/** Compares the copies of reference tables by their checksums (references.sql). */

/** Checksums of reference tables, by qualified table name. */
export type Checksums = Readonly<Record<string, string>>;

/** Returns the reference tables whose copy on any other shard differs from the home shard's. */
export function differingTables(home: Checksums, ...others: readonly Checksums[]): string[] {
  return Object.keys(home).filter((table) => others.some((other) => other[table] !== home[table]));
}
