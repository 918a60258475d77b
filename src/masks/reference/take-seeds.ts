/** Reads the rows of a reference as digests, and fits them to a source. This happens once, when rules name it. */
import type { Client } from 'pg';
import {
  type SeedColumn,
  type SeedRequest,
  type Seeds,
  type SeedsByDatabase,
  type SeedTable,
  WITHHELD_CELL,
} from '../../api/masks/seeds.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import type { UserPrivileges } from '../../merge/core/user-privileges.ts';
import { read, type RowOf } from '../../postgres/catalog/query.ts';
import { INDEX, indexes, RELATION, relations } from '../../postgres/catalog/relations.ts';
import { Sessions } from '../core/sessions.ts';
import type { Cluster } from '../mask-cluster.ts';
import { type Column, keyOf, nameOf, readTables, type Table } from '../plan/catalog.ts';
import { cellsOf, maskedRows } from '../rows/masked-rows.ts';
import { credentialCells, LABEL, VALUE } from '../rows/credential-cells.ts';
import {
  type Digest,
  digestWith,
  isDigest,
  isNatural,
  positionsOf,
  rowsByKey,
  snakeCase,
} from '../core/seed-digests.ts';
import { originalOf } from '../plan/mask-plan.ts';
import { Vocabulary } from '../suggest/vocabulary.ts';
import { plainPasswords } from './plain-passwords.ts';
import { namedPeople, rejectRealPeople } from './real-people.ts';

export const SEED_CELLS_MAX = 200_000;

/**
 * Stands for a word that may be a password. Postgres has no such text, so the cell always differs from the source's. A
 * withheld cell would not, and another person's row could then pass for a seed.
 */
const NO_VALUE = '\0';

/** Selects the columns of each unique index that covers all rows. It includes those that an expression uses. */
const KEYS = indexes(
  { table: RELATION.oid, hasExpression: INDEX.hasExpression, columns: INDEX.usedColumns },
  {
    where: `${INDEX.isUnique} AND ${INDEX.isValid} AND NOT ${INDEX.isPartial}`,
    orderBy: INDEX.usedColumns,
  },
);
const KEYS_OF_TABLES = relations(KEYS.all, { where: 'c.oid = ANY ($1::oid[])' });

type UniqueIndex = RowOf<typeof KEYS>;

const KINDS: readonly (readonly [RegExp, SeedColumn['kind']])[] = [
  [/^(?:int[248]|uuid)$/, 'id'],
  [/^timestamp/, 'time'],
  [/^(?:text|varchar|bpchar|citext|name)$/, 'text'],
  [/^bytea$/, 'binary'],
];

export async function takeSeeds(
  { open, oids }: Cluster,
  rights: UserPrivileges,
  request: SeedRequest,
): Promise<SeedsByDatabase> {
  await using sessions = new Sessions(rights);
  const result: [string, Seeds][] = [];
  const room = { cellCount: SEED_CELLS_MAX };
  for (const database of oids.keys()) {
    const client = await sessions.source(open, database);
    const tables = await readTables(client);
    const seeds =
      'salt' in request
        ? await readSeeds(client, tables, request.salt, room)
        : await fitSeeds(client, tables, bestMatch(request.taken, database, tables));
    if (seeds !== undefined && seeds.tables.length > 0) result.push([database, seeds]);
    await sessions.close(client);
  }
  return result;
}

async function readSeeds(client: Client, tables: readonly Table[], salt: string, room: { cellCount: number }) {
  const unique = (await read(client, KEYS_OF_TABLES, [tables.map(({ oid }) => oid)])).flat();
  const digest = digestWith(salt);
  const vocabulary = new Vocabulary(tables);
  const seeded: SeedTable[] = [];
  for (const table of tables.filter(({ columns }) => columns.length > 0)) {
    const values: Cells[] = [];
    const limit = Math.floor(room.cellCount / table.columns.length);
    for await (const row of rowsOf(client, table, table.columns, limit + 1)) values.push(row);
    if (values.length > limit) {
      const problem = `it has more than ${SEED_CELLS_MAX.toLocaleString('en')} cells, counting table ${nameOf(table)}`;
      throw new StrataError('conflict', `cannot use the reference, because ${problem}: empty its largest tables`);
    }
    if (values.length === 0) continue;
    room.cellCount -= values.length * table.columns.length;
    const own = unique.filter((index) => index.table === table.oid && index.columns.length > 0);
    const columns = table.columns.map((column) => seedColumn(column, own, tables));
    const keys = [...own.map((index) => index.columns), ...settingKeys(columns, own)];
    const described = { schema: table.schema, name: table.name, columns, keys };
    const findCredentials = credentialCells(described);
    const isPassword = plainPasswords(described, values, vocabulary);
    const rows = values.map((row, position) =>
      findCredentials(row).map((isSecret, at) =>
        isSecret ? WITHHELD_CELL : digest(columns[at]!, isPassword[position]![at]! ? NO_VALUE : row[at]!),
      ),
    );
    const people = namedPeople(described, values, digest);
    // Without any key, a row is identified by all that two installations have in common.
    const stable = columns.filter(({ kind }, at) => kind !== 'time' && rows.every((row) => row[at] !== WITHHELD_CELL));
    const allKeys = keys.length > 0 || stable.length === 0 ? keys : [stable.map(({ name }) => name)];
    seeded.push({ ...described, keys: allKeys, people, rows: rows.sort((a, b) => (a.join() < b.join() ? -1 : 1)) });
  }
  return { salt, tables: seeded };
}

function seedColumn(column: Column, indexes: readonly UniqueIndex[], tables: readonly Table[]): SeedColumn {
  const { name, baseType, isArray, references } = column;
  const found = KINDS.find(([pattern]) => pattern.test(baseType))?.[1];
  const kind = found === undefined || (isArray && found !== 'binary') ? 'other' : found;
  const isInExpression = indexes.some(({ hasExpression, columns }) => hasExpression && columns.includes(name));
  const parent = kind === 'id' ? tables.find(({ oid }) => oid === references[0]?.table) : undefined;
  return {
    ...{ name, kind, isFolded: column.isCaseInsensitive || (kind === 'text' && isInExpression) },
    ...(parent && { parent: { schema: parent.schema, table: parent.name, column: references[0]!.column } }),
  };
}

/** A table of settings often has no unique index. Its names identify its rows, together with any owner. */
function settingKeys(columns: readonly SeedColumn[], indexes: readonly UniqueIndex[]): string[][] {
  const named = (pattern: RegExp) =>
    columns.filter(({ name }) => pattern.test(snakeCase(name))).map(({ name }) => name);
  const labels = named(LABEL);
  const hasIndex = indexes.some((index) => labels.some((name) => index.columns.includes(name)));
  if (labels.length === 0 || named(/(^|_)(val|value)$/).length === 0 || hasIndex) return [];
  const owners = columns.filter(({ name, parent }) => parent !== undefined || /_id$/.test(snakeCase(name)));
  const isOwnId = (name: string): boolean => indexes.some((index) => index.columns.join() === name);
  const key = [...labels, ...owners.map(({ name }) => name).filter((name) => !isOwnId(name))];
  return [key.filter((name) => !VALUE.test(snakeCase(name)))];
}

/** Returns the database of the reference that has the most of these tables. Its name only breaks a tie. */
function bestMatch(taken: SeedsByDatabase, database: string, tables: readonly Table[]): Seeds | undefined {
  const names = new Set(tables.map(keyOf));
  const scored = taken.map(([name, seeds]) => {
    const count = seeds.tables.filter((table) => names.has(keyOf(table))).length;
    return { seeds, score: count === 0 ? 0 : 2 * count + Number(name === database) };
  });
  return scored.filter(({ score }) => score > 0).sort((a, b) => b.score - a.score)[0]?.seeds;
}

/**
 * Translates the foreign keys within keys to the source's IDs. A permission, for example, is identified by its code and
 * the ID of its content type, which depends on the order in which an installation ran its migrations.
 */
async function fitSeeds(client: Client, tables: readonly Table[], seeds: Seeds | undefined) {
  if (seeds === undefined) return undefined;
  const digest = digestWith(seeds.salt);
  const fitted = new Map<SeedTable, SeedTable>();
  const translations = new Map<string, ReadonlyMap<string, string>>();
  const translate = async (parent: NonNullable<SeedColumn['parent']>): Promise<ReadonlyMap<string, string>> => {
    const isParent = ({ schema, name }: Table | SeedTable) => schema === parent.schema && name === parent.table;
    const [table, taken] = [tables.find(isParent), seeds.tables.find(isParent)];
    const ids = new Map<string, string>();
    if (table === undefined || taken === undefined) return ids;
    const seed = await fit(taken);
    for (const key of seed.keys) {
      const [id, ...positions] = positionsOf(seed, [parent.column, ...key]) as [number, ...number[]];
      const columns = [parent.column, ...key].flatMap((name) => table.columns.filter((each) => each.name === name));
      if (!isNatural(seed, positions) || columns.length <= key.length) continue;
      const byKey = rowsByKey(seed, positions);
      for await (const [value, ...values] of rowsOf(client, table, columns)) {
        const row = byKey.get(positions.map((at, index) => digest(seed.columns[at]!, values[index]!)).join());
        if (row !== undefined && isDigest(row[id]!)) ids.set(row[id]!, digest(seed.columns[id]!, value!));
      }
    }
    return ids;
  };
  const fit = async (seed: SeedTable): Promise<SeedTable> => {
    if (fitted.has(seed)) return fitted.get(seed)!;
    fitted.set(seed, seed);
    let { rows } = seed;
    for (const [at, { name, parent }] of seed.columns.entries()) {
      if (parent === undefined || !seed.keys.some((key) => key.includes(name))) continue;
      const ids = translations.get(JSON.stringify(parent)) ?? (await translate(parent));
      translations.set(JSON.stringify(parent), ids);
      rows = rows.map((row) => row.with(at, ids.get(row[at]!) ?? row[at]!));
    }
    return fitted.set(seed, { ...seed, rows }).get(seed)!;
  };
  const result: SeedTable[] = [];
  for (const seed of seeds.tables) {
    await checkPeople(
      client,
      tables.find((each) => keyOf(each) === keyOf(seed)),
      seed,
      digest,
    );
    const { people: _, ...stored } = await fit(seed);
    result.push(stored);
  }
  return { ...seeds, tables: result };
}

async function checkPeople(client: Client, table: Table | undefined, seed: SeedTable, digest: Digest): Promise<void> {
  for (const people of seed.people ?? []) {
    const column = table?.columns.find(({ name }) => name === people.column);
    if (column === undefined) continue;
    await rejectRealPeople(seed, people, digest, (limit) => rowsOf(client, table!, [column], limit));
  }
}

/** `limit` applies to each partition. No further one is read once it is reached. */
async function* rowsOf(
  client: Client,
  table: Table,
  columns: readonly Column[],
  limit?: number,
): AsyncGenerator<Cells> {
  let count = 0;
  for (const relation of table.parts) {
    if (count >= (limit ?? Infinity)) return;
    const rows = { relation, ...(limit !== undefined && { limit }) };
    for await (const batch of maskedRows(
      client,
      table,
      columns.map((each) => originalOf(each)),
      rows,
      '',
    )) {
      const cells = cellsOf(batch);
      count += cells.length;
      yield* cells;
    }
  }
}
