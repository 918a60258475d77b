/** The digests by which a cell of the source is compared with a reference. They are stored, so they must not change. */
import { NULL_CELL, type SeedColumn, type SeedTable, WITHHELD_CELL } from '../../api/masks/seeds.ts';
import { hashText, keyFor } from '../values/keyed-hash.ts';

export type Digest = (column: Pick<SeedColumn, 'isFolded'>, value: string | null) => string;

const DIGEST_BYTES = 12;

export function digestWith(salt: string): Digest {
  const key = keyFor(salt, 'reference');
  const hash = new Int32Array(4);
  const bytes = Buffer.from(hash.buffer);
  return ({ isFolded }, value) => {
    if (value === null) return NULL_CELL;
    // A key of type char(n) is padded, and a foreign key of another type is not.
    hashText(key, (isFolded ? value.toLowerCase() : value).trimEnd(), hash);
    return bytes.toString('base64', 0, DIGEST_BYTES);
  };
}

export function isDigest(cell: string): boolean {
  return cell !== NULL_CELL && cell !== WITHHELD_CELL;
}

/** Returns the positions of named columns in the rows of a table. */
export function positionsOf({ columns }: SeedTable, names: readonly string[]): number[] {
  return names.map((name) => columns.findIndex((column) => column.name === name));
}

/**
 * Returns the seed rows by the joined digests of a key. A row whose key is NULL or withheld is missing. So is one with
 * NULL in each natural part of the key, because any number of rows can have that.
 */
export function rowsByKey(seed: SeedTable, key: readonly number[]): Map<string, readonly string[]> {
  const naming = isNatural(seed, key) ? key.filter((at) => isNatural(seed, [at])) : key;
  return new Map(
    seed.rows.flatMap((row) => {
      const cells = key.map((at) => row[at]!);
      return naming.some((at) => isDigest(row[at]!)) && !cells.includes(WITHHELD_CELL)
        ? [[cells.join(), row] as const]
        : [];
    }),
  );
}

/** Returns true if a key has the same values in each installation, unlike a generated ID. */
export function isNatural({ columns }: SeedTable, key: readonly number[]): boolean {
  return key.some((at) => columns[at]!.kind === 'text' || columns[at]!.kind === 'other');
}

/** Converts `stripe.apiKey` to `stripe_api_key`. */
export function snakeCase(name: string): string {
  return name.replace(/(?<=[a-z\d])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])|(?<=[A-Za-z])(?=\d)|\W+/g, '_').toLowerCase();
}
