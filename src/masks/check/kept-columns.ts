/** Warns of the kept columns of a database that contain values which its rules mask elsewhere. */
import type { MaskWarning } from '../../api/v2/masks/masks.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { formatCount } from '../../base/format.ts';
import { ABOUT_A_VALUE, kindOfName, PERSONAL_NUMBER, SECRET, wordsOf } from '../core/column-names.ts';
import { type Column, nameOf } from '../plan/catalog.ts';
import {
  type ColumnPlan,
  type DatabasePlan,
  isMask,
  originalOf,
  problemOf,
  type TablePlan,
} from '../plan/mask-plan.ts';
import { MaskedValues } from './exposed-values.ts';
import { type ChangedBlocks, type Sampler, spread } from './sampler.ts';

interface Place {
  readonly plan: TablePlan;
  readonly each: ColumnPlan;
}

/** More masked than kept rows are read, so that the samples of two large tables are likely to overlap. */
const [MASKED_ROW_COUNT, KEPT_ROW_COUNT] = [20_000, 1000];
/** Most rows of a changed block are unchanged. */
const CHANGED_ROW_COUNT = 10_000;
/** What is read of each further masked table once the values have reached their limit. */
const [LATE_PART_COUNT, LATE_ROW_COUNT] = [4, 50];
const [VALUE_LENGTH_MAX, TEXT_LENGTH_MAX] = [200, 10_000];
const NAMED_COLUMNS_MAX = 3;
const TEXT_TYPES = ['text', 'varchar', 'bpchar', 'citext', 'name', 'inet'];
const DOCUMENT_TYPES = ['json', 'jsonb', 'hstore', 'xml', 'tsvector', 'record'];
const IMPERSONAL_KINDS = ['url', 'city', 'company'];
/** The rules whose results can contain parts of the originals. */
const PARTIAL_KINDS = ['json', 'yaml', 'sql', 'cases'];

/**
 * Adds to `warnings`, which therefore has the results so far if the sessions are closed. With `changed`, it searches
 * only what a refresh can copy.
 */
export async function searchKeptColumns(
  sampler: Sampler,
  plan: DatabasePlan,
  warnings: MaskWarning[],
  changed?: ChangedBlocks,
): Promise<void> {
  const values = new MaskedValues<Place>();
  const tables = plan.tables.map((each) => ({
    plan: each,
    places: (each.isEmpty ? personalColumns(each) : each.columns).map((c) => ({ plan: each, each: c })),
  }));
  const searched = tables.filter(
    ({ plan: each, places }) =>
      places.some(isSearched) &&
      (changed === undefined || canShowMore(each) || each.table.parts.some(({ file }) => changed(file).length > 0)),
  );
  if (searched.length === 0) return;
  // Start with the tables of people, in case not all values fit in memory.
  const hasPeople = ({ places }: { places: readonly Place[] }): number =>
    Number(places.some(({ each: { rule } }) => /email|name|phone/.test(rule.kind)));
  for (const table of tables.toSorted((a, b) => hasPeople(b) - hasPeople(a))) {
    const masked = table.places.filter(({ each }) => isMask(each.rule) && isScalar(each.column));
    if (masked.length > 0) await collect(sampler, table.plan, masked, values).catch(ignoreUnreadable);
  }
  for (const table of searched) {
    const kept = table.places.filter(isSearched);
    const found = await search(sampler, table.plan, kept, values, changed).catch(ignoreUnreadable);
    for (const exposures of found ?? []) {
      const [first] = exposures;
      if (first === undefined) continue;
      const { rule, column, line } = first.kept.each;
      const listed = exposures.slice(0, NAMED_COLUMNS_MAX).map(({ masked: { plan: other, each }, valueCount }) => {
        return `${formatCount(valueCount, 'value')} of ${nameOf(other.table)}.${each.column.name}`;
      });
      const how = isMask(rule) ? `keeps parts under its rule ${rule.kind}, and they have` : 'is kept, but has';
      const text = `${how} values that are masked elsewhere (in a sample, ${listed.join(', ')}): mask it too`;
      const problem = problemOf('invalid', plan.rules.name, table.plan.table, column.name, text, line);
      warnings.push({ ...problem, kind: 'exposed' });
    }
  }
}

/** An empty table has no rules. Its other columns often repeat harmless values, as a log of changes does. */
function personalColumns({ table }: TablePlan): ColumnPlan[] {
  return table.columns.flatMap((column) => {
    const words = wordsOf(column.name);
    const kind = kindOfName(wordsOf(table.name), words);
    if (kind !== undefined && !IMPERSONAL_KINDS.includes(kind)) return { ...originalOf(column), rule: { kind } };
    const isHidden = (PERSONAL_NUMBER.test(words) || SECRET.test(words)) && !ABOUT_A_VALUE.test(words);
    return isHidden ? { ...originalOf(column), rule: { kind: 'hash' } } : [];
  });
}

async function collect(sampler: Sampler, plan: TablePlan, places: readonly Place[], values: MaskedValues<Place>) {
  const originals = places.map(({ each }) => originalOf(each.column, VALUE_LENGTH_MAX));
  // A condition, an expression or the reference can keep some values of a masked column.
  const mixed = places
    .map(({ each }) => each)
    .filter(({ rule, seeds }) => seeds !== undefined || rule.kind === 'cases' || rule.kind === 'sql');
  const sets = values.isFull
    ? spread(plan.table.parts, LATE_PART_COUNT).map((relation) => ({ relation, limit: LATE_ROW_COUNT, filter: 'true' }))
    : await sampler.choose(plan.table, MASKED_ROW_COUNT);
  const all = await sampler.read(plan, [...originals, ...mixed], sets);
  const [first, last] = ['first_name', 'last_name'].map((kind) => places.findIndex((p) => p.each.rule.kind === kind));
  for (const [at, place] of places.entries()) {
    const { rule, column } = place.each;
    const maskedAt = mixed.indexOf(place.each);
    const rows = maskedAt < 0 ? all : all.filter((row) => row[at] !== row[places.length + maskedAt]);
    const cells = valuesAt(rows, at);
    const own = column.isArray ? cells.flatMap((cell) => cell.split(/[{}",]/)) : cells;
    values.add(place, rule.kind, own, rule.kind === 'constant' ? [rule.value] : []);
    if (at !== last || first! < 0) continue;
    const names = rows.flatMap((row) => (row[first!] && row[at] ? `${row[first!]} ${row[at]}` : []));
    values.add(place, 'name', names, []);
  }
}

async function search(
  sampler: Sampler,
  plan: TablePlan,
  places: readonly Place[],
  values: MaskedValues<Place>,
  changed?: ChangedBlocks,
) {
  const partial = places.filter(({ each }) => isMask(each.rule));
  const columns = [
    ...places.map(({ each }) => originalOf(each.column, TEXT_LENGTH_MAX)),
    ...partial.map(({ each }) => each),
  ];
  const sets = [
    ...(changed === undefined || canShowMore(plan) ? await sampler.choose(plan.table, KEPT_ROW_COUNT) : []),
    ...(changed === undefined ? [] : await sampler.choose(plan.table, CHANGED_ROW_COUNT, changed)),
  ];
  const rows = await sampler.read(plan, columns, sets);
  return places.map((place, at) =>
    partial.includes(place)
      ? values.find(place, valuesAt(rows, places.length + partial.indexOf(place)), valuesAt(rows, at))
      : values.find(place, valuesAt(rows, at)),
  );
}

/** Returns true if a refresh can show more of unchanged rows, because time passes or a function is replaced. */
function canShowMore({ table, columns }: TablePlan): boolean {
  return table.filter !== undefined || columns.some(({ rule }) => rule.kind === 'sql');
}

function isSearched({ each: { rule, column } }: Place): boolean {
  const canShow = !isMask(rule) || PARTIAL_KINDS.includes(rule.kind);
  return canShow && (isScalar(column) || DOCUMENT_TYPES.includes(column.baseType));
}

/** Returns true for text, and for numbers that can be long and are not IDs. */
function isScalar({ name, baseType, references }: Column): boolean {
  if (TEXT_TYPES.includes(baseType)) return true;
  return ['int4', 'int8', 'numeric'].includes(baseType) && references.length === 0 && !/(?:^|_)ids?$|Ids?$/.test(name);
}

function valuesAt(rows: readonly Cells[], at: number): string[] {
  return rows.flatMap((row) => row[at] ?? []);
}

/** Postgres rejects the same read in a copy, and the trial reports it. Any other failure ends the search. */
function ignoreUnreadable(error: unknown): undefined {
  if (!(error instanceof StrataError) || error.code !== 'conflict') throw error;
  return undefined;
}
