/** What a table is for, judging by its name, its columns and its foreign keys. */
import type { Table } from '../plan/catalog.ts';
import * as names from '../core/column-names.ts';
import type { ColumnEvidence, Fact } from './evidence.ts';
import { kindOfValues, shareOf } from './sampled-values.ts';
import { isSoftwareName, type Vocabulary } from './vocabulary.ts';

export interface TableRole {
  /** The names of the table and of its columns, as `wordsOf` returns them. */
  readonly words: string;
  readonly columnWords: readonly string[];
  readonly columns: Table['columns'];
  readonly isMigrations: boolean;
  /** True if each row describes a person. */
  readonly isOfPeople: boolean;
  /** True if the rows are about health or a similar matter, so that any attribute may reveal it. */
  readonly isSensitive: boolean;
  /** True if the names are unknown, as in another language, so that nothing shows that the rows are not personal. */
  readonly isOpaque: boolean;
  /** The abbreviation with which the column names begin, such as `rev_`, or an empty string. */
  readonly prefix: string;
  /** True if the table references no other, as a list of statuses or the settings of a site do. */
  readonly isStandalone: boolean;
}

const PERSONAL_COLUMN = names.ending('first_?name last_?name full_?name surname date_of_birth birth_?date dob');
const OWN_ADDRESS = /^e?_?mail(_address)?$/;
const TELLING_NAMES = [
  names.SENSITIVE,
  names.PERSONAL_NUMBER,
  names.PERSONAL_DATE,
  names.POSITION,
  names.BODILY,
  names.SECRET,
];
const SHARING_TABLES_MIN = 3;
const JOBS = 'a job queue';

/** For each kind of table whose rows are short-lived: its name, and two groups of columns that it must have. */
const TRANSIENT: readonly (readonly [string, RegExp, RegExp, RegExp])[] = [
  [
    'sessions',
    names.ending('session'),
    names.ending('session_(key|id|data) sid sess token payload'),
    names.having('data sess payload expire expiry expiration last_activity'),
  ],
  ['sessions', /^sessions?$/, /^id$/, /^data$/],
  ['a cache', names.having('[a-z]*cache'), names.ending('key key_?name'), names.ending('value data')],
  [
    JOBS,
    names.ending('job queue task'),
    names.ending('handler payload arg argument kwarg param'),
    names.having('queue attempt retry retrie locked run_at'),
  ],
];

export function roleOf(table: Table, tables: ReadonlyMap<number, Table>): TableRole {
  const words = names.wordsOf(table.name);
  const columnWords = table.columns.map(({ name }) => names.wordsOf(name));
  const parents = [
    ...table.columns.flatMap(({ references }) =>
      references.map((to) => names.wordsOf(tables.get(to.table)?.name ?? '')),
    ),
    ...columnWords.filter((each) => each.endsWith('_id')),
  ];
  const prefix = prefixOf(words, columnWords);
  const unknown = columnWords.filter((each) => !withoutPrefix(each, prefix).split('_').some(isSoftwareName));
  // An installation can give all tables a short prefix.
  const unprefixed = words.replace(/^(?!user|lead)([a-z]{1,4}_|pg)(?=migrations?$)/, '');
  return {
    ...{ words, columnWords, prefix, columns: table.columns },
    isMigrations: [words, unprefixed].some((name) => names.isMigrationTable(name, table.columns)),
    isOpaque: !isSoftwareName(words.split('_').at(-1)!) || unknown.length * 2 >= columnWords.length,
    isOfPeople:
      names.PEOPLE.test(words) || columnWords.some((each) => PERSONAL_COLUMN.test(each) || OWN_ADDRESS.test(each)),
    isSensitive: names.SENSITIVE_TABLE.test(words) || parents.some((each) => /(^|_)patients?(_id)?$/.test(each)),
    isStandalone: parents.length === 0 && !columnWords.some((each) => names.ACTOR.test(each.replace(/_?name$/, ''))),
  };
}

/** Returns true if the table's name has the prefix's letters in order. An unknown whole word is no abbreviation. */
function abbreviates(prefix: string, tableWords: string): boolean {
  const letters = prefix.slice(0, -1);
  if (tableWords.split('_').includes(letters)) return isSoftwareName(letters);
  const rest = letters.slice(1).replace(/./g, '[^$&]*$&');
  return new RegExp(`(^|_)${letters[0]}${rest}`).test(tableWords);
}

/** Returns the abbreviation of the table's name with which nearly all columns begin, or an empty string. */
function prefixOf(words: string, columnWords: readonly string[]): string {
  const first = /^[a-z]+_/.exec(columnWords[0] ?? '')?.[0] ?? '';
  if (first === '' || columnWords.length < 2 || TELLING_NAMES.some((pattern) => pattern.test(first))) return '';
  return shareOf(columnWords, (each) => each.startsWith(first)) >= 0.9 && abbreviates(first, words) ? first : '';
}

export function withoutPrefix(words: string, prefix: string): string {
  return words.startsWith(prefix) ? words.slice(prefix.length) : words;
}

/** Returns the unprefixed names of the integers that several tables index, and one has in a unique key. */
export function sharedKeysOf(roles: ReadonlyMap<number, TableRole>, facts: ReadonlyMap<number, Fact[]>): Set<string> {
  const indexed = [...roles].flatMap(([oid, { columns, prefix }]) =>
    columns
      .filter(({ baseType }) => baseType.startsWith('int'))
      .filter(({ name }) => facts.get(oid)?.some(({ kind, columns }) => kind === 'index' && columns.includes(name)))
      .map(({ name, isUnique }) => ({ words: withoutPrefix(names.wordsOf(name), prefix), isUnique })),
  );
  const groups = Map.groupBy(indexed, ({ words }) => words);
  const shared = indexed.filter(({ words, isUnique }) => isUnique && groups.get(words)!.length >= SHARING_TABLES_MIN);
  return new Set(shared.map(({ words }) => words));
}

/** Returns true if the rows have their own e-mail addresses or telephone numbers, under whatever name. */
export function hasContacts(columns: readonly ColumnEvidence[]): boolean {
  return columns.some(
    ({ column, values, cells }) =>
      column.references.length === 0 &&
      values.length * 2 > cells.length &&
      /^(email|phone)$/.test(kindOfValues(values) ?? ''),
  );
}

/** Returns true if a column of the table says something about a person, or can refer to one. */
export function mentionsPeople({ words, columnWords }: TableRole): boolean {
  const isPolymorphic = (each: string): boolean =>
    each.endsWith('_type') && columnWords.includes(each.replace(/type$/, 'id'));
  return columnWords.some(
    (each) =>
      each === 'uid' ||
      names.refersToPerson(each) ||
      isPolymorphic(each) ||
      !/^(|url|company)$/.test(names.kindOfName(words, each) ?? '') ||
      [names.PERSONAL_DATE, names.PERSONAL_NUMBER, names.SENSITIVE].some((pattern) => pattern.test(each)),
  );
}

/**
 * Returns the OIDs of the tables whose rows can be attributed to a person: the `personal` ones, and all that refer to
 * them or are joined with them, at any distance. The tables to which `people` refer directly count too.
 */
export function linkedTables(
  tables: readonly Table[],
  vocabulary: Vocabulary,
  found: { people: ReadonlySet<number>; personal: ReadonlySet<number>; joins: readonly (readonly number[])[] },
): Set<number> {
  const edges = tables.flatMap(({ oid, columns }) =>
    columns
      .flatMap(({ name, references }) =>
        references.length > 0 ? references.map(({ table }) => table) : vocabulary.tablesNamedBy(names.wordsOf(name)),
      )
      .map((parent) => ({ parent, child: oid })),
  );
  const joined = found.joins.flatMap(([key, ...others]) =>
    others.flatMap((other) => [
      { parent: key!, child: other },
      { parent: other, child: key! },
    ]),
  );
  const byParent = Map.groupBy([...edges, ...joined], ({ parent }) => parent);
  const linked = new Set([...found.people, ...found.personal]);
  // The iteration also visits the tables that it adds.
  for (const oid of linked) for (const { child } of byParent.get(oid) ?? []) linked.add(child);
  for (const { parent, child } of edges) if (found.people.has(child)) linked.add(parent);
  return linked;
}

/**
 * Returns the tables that need no rows, by OID, each with the reason. No other table references one of them. The jobs
 * that seeds create can be the application's schedule, unlike the sessions and cache entries of an installation.
 */
export function transientTables(tables: readonly Table[], seeded: ReadonlySet<number>): Map<number, string> {
  const found = new Map<number, string>();
  for (const { oid, name, columns } of tables) {
    const has = (pattern: RegExp): boolean => columns.some((column) => pattern.test(names.wordsOf(column.name)));
    const kind = TRANSIENT.find(([, table, ...groups]) => table.test(names.wordsOf(name)) && groups.every(has));
    if (kind === undefined || (kind[0] === JOBS && seeded.has(oid))) continue;
    found.set(oid, `${kind[0]}: the application needs none of these rows`);
  }
  for (let size = -1; size !== found.size;) {
    ({ size } = found);
    for (const { columns } of tables.filter(({ oid }) => !found.has(oid))) {
      for (const { table } of columns.flatMap(({ references }) => references)) found.delete(table);
    }
  }
  return found;
}
