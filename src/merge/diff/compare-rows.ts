/**
 * Finds the rows of a table that differ between two databases. The candidate rows (scans.ts) are read from both sides,
 * ordered by the hash of their key. For a full scan, each Postgres first computes a checksum per hash bucket, and only
 * buckets that differ are read. Little data therefore passes through this process, whatever the table's size.
 *
 * Rows are compared as text, so 1.0 and 1.00 differ. A row above the size limit is abbreviated (core/wide-rows.ts).
 */
import type { Client } from 'pg';
import type { Cells, RowChange } from '../../api/row-comparison.ts';
import { withoutSeqScan } from '../core/by-ctid.ts';
import { prefetch } from './prefetch.ts';
import { type Scans, scansOf } from './scans.ts';
import type { Side, TablePair } from './table-pairs.ts';
import { readCells, type Table } from '../core/tables.ts';
import { hashable, pacedRows, sized, type SizedColumn, withoutPadding } from '../core/wide-rows.ts';

/** The bits of a row key's hash that select the row's checksum group in a table comparison. */
const PARTS_MASK = 2 ** 16 - 1;
const FETCHED_ROWS = 1000;
/** A fetch grows to this many rows, if the rows so far suggest that they have at most this many characters. */
const FETCHED_ROWS_MAX = 4000;
const FETCHED_CHARACTERS_MAX = 1024 * 1024;

/** A table's comparison, or the part of it that two shards hold, with the sessions to its two databases. */
export interface PairInSessions {
  readonly clients: readonly [first: Client, second: Client];
  readonly pair: TablePair;
}

/** The candidate rows of a table in one session. `rows` is a subquery from `rowsOf()`. */
interface Source {
  readonly client: Client;
  readonly columns: readonly SizedColumn[];
  readonly rows: string;
  readonly isWhole: boolean;
}

/**
 * Compares a table in two databases, and yields the row changes in batches. Both sessions must be in a transaction,
 * with the same settings for printing values (compare-databases.ts).
 */
export function compareRows(first: Client, second: Client, pair: TablePair): AsyncGenerator<readonly RowChange[]> {
  return compareDividedRows([{ clients: [first, second], pair }]);
}

/**
 * Returns true if rows are compared in the order of their key, and not of its hash. That needs an integer key. A full
 * scan always uses the hash, because its checksums need evenly distributed values.
 */
export function isInKeyOrder({ isKeyInteger, before, after }: TablePair): boolean {
  return isKeyInteger && [...before.parts, ...after.parts].every(({ changed }) => changed !== undefined);
}

/** Like `compareRows`, for a table whose rows are divided among shards. Each part needs its own two sessions. */
export async function* compareDividedRows(parts: readonly PairInSessions[]): AsyncGenerator<readonly RowChange[]> {
  const { pair } = parts[0]!;
  if (pair.table.columns.length === 0) return;
  const scan = async (client: Client, side: Side, table: Table | undefined) => {
    const scans = await scansOf(side);
    await prefetch(client, scans.blocks);
    return { client, side, scans, columns: columnsOf(side, scans.texts.length === 0 ? undefined : table) };
  };
  const scanned = await Promise.all([
    Promise.all(parts.map(({ clients, pair }) => scan(clients[0], pair.before, pair.beforeTable))),
    Promise.all(parts.map(({ clients, pair }) => scan(clients[1], pair.after, pair.afterTable))),
  ]);
  const isWhole = scanned.flat().some(({ scans }) => scans.isWhole);
  const isKeyHash = parts.every((part) => isInKeyOrder(part.pair));
  const [before, after] = scanned.map((sources) =>
    sources.map(({ client, columns, side, scans }): Source => ({
      client,
      columns,
      isWhole,
      rows: rowsOf(columns, side.key, scans, isKeyHash),
    })),
  ) as [Source[], Source[]];
  let where = '';
  // To read fewer rows in a full table scan, first compare a checksum for each group of rows, and then read only the
  // groups that differ. A scan of only the changed row positions skips this step, because most of its rows differ
  // anyway.
  if (isWhole) {
    const [sumsBefore, sumsAfter] = await Promise.all([sumsOf(before), sumsOf(after)]);
    const groups = [...new Set([...sumsBefore.keys(), ...sumsAfter.keys()])].filter(
      (group) => sumsBefore.get(group) !== sumsAfter.get(group),
    );
    if (groups.length === 0) return;
    where = `WHERE " hash" & ${PARTS_MASK} = ANY ('{${groups.join()}}')`;
  }
  const [lefts, rights] = [inHashOrder(before, where), inHashOrder(after, where)];
  const keyAt = pair.table.key.map((name) => pair.table.columns.indexOf(name));
  try {
    for (;;) {
      await Promise.all([lefts.fill(), rights.fill()]);
      if (lefts.hash === undefined && rights.hash === undefined) return;
      const changes: RowChange[] = [];
      while (lefts.isFilled && rights.isFilled) {
        const [left, right] = [lefts.hash, rights.hash];
        if (left === undefined && right === undefined) break;
        const hash = left === undefined || (right !== undefined && right < left) ? right! : left;
        const [was, is] = [lefts.take(hash), rights.take(hash)];
        if (was.length + is.length === 1) {
          changes.push(was.length === 0 ? { kind: 'insert', after: is[0]! } : { kind: 'delete', before: was[0]! });
        } else if (keyAt.length === 0) for (const change of compareWhole(was, is)) changes.push(change);
        else compareByKey(was, is, keyAt, changes);
      }
      if (changes.length > 0) yield changes;
    }
  } finally {
    await Promise.all([lefts.close(), rights.close()]);
  }
}

/** Appends the differences between the rows to `changes`. It consumes `before`. */
function compareByKey(before: Cells[], after: readonly Cells[], keyAt: readonly number[], changes: RowChange[]): void {
  for (const row of after) {
    const at = before.findIndex((other) => keyAt.every((cell) => row[cell] === other[cell]));
    const other = at < 0 ? undefined : before.splice(at, 1)[0];
    if (other === undefined) changes.push({ kind: 'insert', after: row });
    else if (row.some((cell, place) => cell !== other[place]))
      changes.push({ kind: 'update', before: other, after: row });
  }
  for (const row of before) changes.push({ kind: 'delete', before: row });
}

/** Compares the rows of a table without a key as multisets. */
function* compareWhole(before: readonly Cells[], after: readonly Cells[]): Generator<RowChange> {
  const counts = new Map<string, { readonly row: Cells; count: number }>();
  const count = (rows: readonly Cells[], by: number): void => {
    for (const row of rows) {
      const text = JSON.stringify(row);
      const known = counts.get(text);
      if (known === undefined) counts.set(text, { row, count: by });
      else known.count += by;
    }
  };
  count(before, -1);
  count(after, 1);
  for (const { row, count: more } of counts.values()) {
    for (let n = more; n > 0; n--) yield { kind: 'insert', after: row };
    for (let n = more; n < 0; n++) yield { kind: 'delete', before: row };
  }
}

/** Returns the columns that a side reads. Without a table there are no rows, so no column is long. */
export function columnsOf({ columns, read }: Side, table: Table | undefined): SizedColumn[] {
  const known = new Map(sized(table?.columns ?? []).map((column) => [column.name, column]));
  return columns.map((name) =>
    table === undefined ? { name, bareType: 'integer' } : read?.has(name) ? { name } : (known.get(name) ?? { name }),
  );
}

/**
 * Returns a subquery named `rows` with the rows to compare, and the hash by which they are ordered. With `isKeyHash`,
 * the integer key itself serves as the hash, because rows in key order are faster to sort and to write.
 */
function rowsOf(columns: readonly SizedColumn[], key: readonly string[], { texts }: Scans, isKeyHash: boolean): string {
  const names = columns.map(({ name }) => name).join(', ');
  const nothing = `SELECT ${columns.map(({ name }) => `NULL AS ${name}`).join(', ')} WHERE false`;
  const identity = (key.length === 0 ? columns.map(hashable) : key).join(', ');
  const hash = isKeyHash ? `${identity}::int8` : `hashtextextended(ROW(${identity})::text COLLATE "C", 0)`;
  return `(SELECT ${names}, ${hash} AS " hash"
    FROM (${texts.length === 0 ? nothing : texts.join(' UNION ALL ')}) AS scanned) AS rows`;
}

/**
 * Groups a table's rows by key hash, and returns a checksum of each group. It is the sum of the row hashes, with the
 * row count in its high bits.
 */
async function sumsOf(sources: readonly Source[]): Promise<Map<string, bigint>> {
  const sums = new Map<string, bigint>();
  const add = async ({ client, columns, rows }: Source): Promise<void> => {
    const row = `hashtextextended(ROW(${columns.map(hashable).join(', ')})::text COLLATE "C", 0)`;
    const checksum = `count(*) * ${2n ** 128n} + sum(${row})`;
    const text = `SELECT (" hash" & ${PARTS_MASK})::text, (${checksum})::text FROM ${rows} GROUP BY 1`;
    for (const [group, sum] of (await client.query<[string, string]>({ text, rowMode: 'array' })).rows) {
      sums.set(group, (sums.get(group) ?? 0n) + BigInt(sum));
    }
  };
  await Promise.all(sources.map(add));
  return sums;
}

/** Reads the rows of all sources that satisfy `where` as one sequence, ordered by the hash of their key. */
function inHashOrder(sources: readonly Source[], where: string): Pick<HashedRows, keyof HashedRows> {
  const all = sources.map(
    ({ client, rows, columns, isWhole }) => new HashedRows(client, `${rows} ${where}`, columns, isWhole),
  );
  if (all.length === 1) return all[0]!;
  return {
    get isFilled() {
      return all.every(({ isFilled }) => isFilled);
    },
    get hash() {
      let least: bigint | undefined;
      for (const { hash } of all) if (hash !== undefined && (least === undefined || hash < least)) least = hash;
      return least;
    },
    fill: async () => void (await Promise.all(all.map((each) => each.fill()))),
    close: async () => void (await Promise.all(all.map((each) => each.close()))),
    take: (hash) => all.flatMap((each) => each.take(hash)),
  };
}

/**
 * Reads a table's rows through a cursor, ordered by the hash of their key. It fetches the next rows while the current
 * ones are processed.
 */
class HashedRows {
  readonly #client: Client;
  readonly #columns: readonly SizedColumn[];
  readonly #declare: () => Promise<unknown>;
  #state: 'new' | 'open' | 'ended' = 'new';
  #next: Promise<Cells[]> | undefined;
  #fetchedRows = FETCHED_ROWS;
  readonly #rows: Cells[] = [];
  readonly #hashes: bigint[] = [];
  #at = 0;
  /**
   * The buffered rows before this index are ready to compare, because all rows with their key hashes have been fetched.
   * Rows from this index on must wait, because the next fetch may bring more rows with the same hash.
   */
  #end = 0;

  /** Prepares a cursor over `rows`, a SQL subquery from `rowsOf()` that selects the table rows to compare. */
  constructor(client: Client, rows: string, columns: readonly SizedColumn[], isWhole: boolean) {
    this.#client = client;
    this.#columns = [...columns, { name: '" hash"', bareType: 'bigint' }];
    const text = `DECLARE compared NO SCROLL CURSOR FOR ${pacedRows(this.#columns, rows, '" hash"')}`;
    this.#declare = () => (isWhole ? client.query(text) : withoutSeqScan(client, () => client.query(text)));
  }

  /**
   * True if the comparison can continue without fetching more rows. That is so if all rows with the next row's key hash
   * are buffered, or if the cursor is exhausted.
   */
  get isFilled(): boolean {
    return this.#at < this.#end || this.#state === 'ended';
  }

  /** The key hash of the cursor's next row, or undefined at the end. */
  get hash(): bigint | undefined {
    return this.#hashes[this.#at];
  }

  async fill(): Promise<void> {
    while (!this.isFilled) {
      const fetched = await (this.#next ?? this.#fetch());
      const isLast = fetched.length < this.#fetchedRows;
      const rows = withoutPadding(this.#columns, fetched);
      for (const buffered of [this.#rows, this.#hashes]) buffered.splice(0, this.#at);
      let characters = 0;
      for (const row of rows) {
        const hash = BigInt((row as string[]).pop()!);
        // All copies of a row are buffered together, so they share their memory.
        const last = hash === this.#hashes.at(-1) ? this.#rows.at(-1)! : undefined;
        this.#hashes.push(hash);
        this.#rows.push(last?.every((cell, at) => cell === row[at]) === true ? last : row);
        for (const cell of row) characters += cell?.length ?? 0;
      }
      const areSmall = rows.length > 0 && characters * FETCHED_ROWS_MAX <= FETCHED_CHARACTERS_MAX * rows.length;
      this.#fetchedRows = areSmall ? FETCHED_ROWS_MAX : FETCHED_ROWS;
      this.#next = isLast ? undefined : this.#fetch();
      // Avoid an unhandled rejection. An error of the prefetch is thrown when `#next` is awaited.
      this.#next?.catch(() => {});
      this.#at = 0;
      this.#end = isLast ? this.#rows.length : this.#hashes.indexOf(this.#hashes.at(-1)!);
      if (isLast) await this.close();
    }
  }

  async close(): Promise<void> {
    await this.#next?.catch(() => {});
    // Ignore a failure to close: after an error the cursor is gone, and the original error must be reported.
    if (this.#state === 'open') await this.#client.query('CLOSE compared').catch(() => {});
    this.#state = 'ended';
  }

  /** Removes and returns all of the cursor's buffered rows with this key hash. */
  take(hash: bigint): Cells[] {
    const taken: Cells[] = [];
    for (; this.hash === hash; this.#at++) taken.push(this.#rows[this.#at]!);
    return taken;
  }

  async #fetch(): Promise<Cells[]> {
    if (this.#state === 'new') await this.#declare();
    this.#state = 'open';
    return readCells(this.#client, `FETCH ${this.#fetchedRows} FROM compared`);
  }
}
