/**
 * Decides whether a script makes the requested schema change. The two schemas need not end up equal: the target may
 * have newer objects, and a masked source lacks comments. So the two changes are compared, and a difference between
 * them is accepted if the object nevertheless ends up as it is in the source.
 */
import type { DatabaseObjects, ObjectDifference } from '../../../api/v2/diffs.ts';
import { stableDefinition } from '../../../merge/diff/same-definition.ts';
import { isWidened } from '../../../merge/rows/altered/retyped-columns.ts';

export interface SchemaChanges {
  /** From the merge base to the source. */
  readonly requested: readonly DatabaseObjects[];
  /** From the target before the script to the target after it. */
  readonly made: readonly DatabaseObjects[];
  /** From the source to the target after the script, by name. */
  readonly remaining: readonly DatabaseObjects[];
  /** Whether a part of the script had already run before `made`. */
  readonly isContinued?: boolean;
  readonly statements?: readonly { readonly sql: string }[];
}

type Change = ObjectDifference & { readonly database: string };

const VERBS = { added: 'adds', removed: 'drops', changed: 'changes', renamed: 'renames another object to' } as const;
/** Postgres has no record of a USING clause, so the text is the only sign. */
const CONVERSION = /(?:"([^"]+)"|(\w+))\s+(?:set\s+data\s+)?type\s(?:[^,(]|\([^)]*\))*?\busing\b/gi;
const VALUE_LENGTH_MAX = 200;

export function matchSchemas(changes: SchemaChanges): { readonly problems: string[]; readonly notes: string[] } {
  const [requested, made, remaining] = [byKey(changes.requested), byKey(changes.made), byKey(changes.remaining)];
  const problems = new Map<string, string>();
  const notes: string[] = [];
  for (const [key, wanted] of requested) {
    const [actual, left] = [made.get(key), remaining.get(key)];
    if (actual !== undefined && mayLackConversion(wanted, changes.statements)) {
      notes.push(`${nameOf(wanted)} gets another type: check that the script converts its values as the source did`);
    }
    if (actual !== undefined && includes(actual, wanted)) {
      if (replacesOtherValue(actual, wanted)) {
        notes.push(`${nameOf(wanted)} differed from the source's original: check that no newer change is overwritten`);
      }
      continue;
    }
    const differing = left?.change === 'changed' ? differingIn(left, wanted) : undefined;
    const keepsFormer = wanted.change === 'renamed' && remaining.get(formerKeyOf(wanted))?.change === 'added';
    if (differing !== undefined && differing.length > 0) problems.set(key, describeValues(left!, differing));
    else if (keepsFormer || (left !== undefined && differing === undefined)) {
      problems.set(key, `the source ${VERBS[wanted.change]} ${nameOf(wanted)}, but the script does not`);
    } else if (wanted.change === 'renamed' && actual?.change === 'added') {
      notes.push(`the source gets ${nameOf(wanted)} by a rename, but the script creates it: check that data is copied`);
    }
  }
  const mentioned = new Set([...requested.keys(), ...Array.from(requested.values(), formerKeyOf)]);
  for (const [key, actual] of made) {
    const [wanted, left] = [requested.get(key), remaining.get(key)];
    if (problems.has(key) || (wanted !== undefined && includes(wanted, actual))) continue;
    const differing = left?.change === 'changed' ? differingIn(left, actual) : undefined;
    const isAsInSource = left === undefined || differing?.length === 0;
    if (isAsInSource && (mentioned.has(key) || changes.isContinued === true)) continue;
    const unrequested = `the script ${VERBS[actual.change]} ${nameOf(actual)}, but the source does not`;
    problems.set(key, differing?.length ? describeValues(left!, differing) : unrequested);
  }
  const [wantedNotes, madeNotes] = [notesOf(changes.requested), notesOf(changes.made)];
  const extra = madeNotes.filter((note) => !wantedNotes.includes(note));
  return {
    problems: [...problems.values(), ...extra.map((note) => `the script changes more than the source, in ${note}`)],
    notes: [...notes, ...wantedNotes.map((note) => `check this change of the source yourself, in ${note}`)],
  };
}

/** Returns true if a column gets a type that can need a conversion, and if the script states none. */
function mayLackConversion(
  { kind, name, before, after }: Change,
  statements: SchemaChanges['statements'] = [],
): boolean {
  const [was, is] = [before?.['type'], after?.['type']];
  if (kind !== 'column' || typeof was !== 'string' || typeof is !== 'string') return false;
  const [bareWas, bareIs] = [was, is].map((type) => type.replace(/\(.*\)/, '').replace('character varying', 'text'));
  if (bareWas === bareIs || isWidened(was, is)) return false;
  return !statements.some(({ sql }) =>
    [...sql.matchAll(CONVERSION)].some(([, quoted, plain]) => (quoted ?? plain!.toLowerCase()) === name),
  );
}

/** Returns true if `whole` does to its object all that `part` does. */
function includes(whole: Change, part: Change): boolean {
  if (whole.change !== part.change || formerKeyOf(whole) !== formerKeyOf(part)) return false;
  return Object.keys(part.after ?? {}).every(
    (name) => name in whole.after! && (isSame(whole.after![name], part.after![name]) || isSameEdit(whole, part, name)),
  );
}

/** Returns true if both changes add and remove the same items of a list, such as enum labels, that differed before. */
function isSameEdit(a: Change, b: Change, name: string): boolean {
  const [first, second] = [a, b].map(({ before, after }) => {
    const [was, is] = [before?.[name], after?.[name]];
    if (!Array.isArray(was) || !Array.isArray(is)) return undefined;
    return [is.filter((item) => !was.includes(item)), was.filter((item) => !is.includes(item))];
  });
  return first !== undefined && isSame(first, second) && !isSame(a.before![name], b.before![name]);
}

function replacesOtherValue(actual: Change, wanted: Change): boolean {
  return Object.entries(wanted.before ?? {}).some(
    ([name, value]) => !isSame(value, actual.before?.[name]) && !isSameEdit(actual, wanted, name),
  );
}

/** Returns the attributes that `change` sets, and that differ between the source and the result. */
function differingIn(left: Change, change: Change): string[] {
  return Object.keys(left.after!).filter(
    (name) =>
      (change.change === 'added' || name in (change.after ?? {})) && !isSame(left.before![name], left.after![name]),
  );
}

function isSame(a: unknown, b: unknown): boolean {
  if (typeof a === 'string' && typeof b === 'string') return a === b || stableText(a) === stableText(b);
  return JSON.stringify(a ?? null) === JSON.stringify(b ?? null);
}

/** A function that psql created from a file with CRLF has those line ends in its body. */
function stableText(definition: string): string {
  return stableDefinition(definition.replaceAll('\r\n', '\n'));
}

function describeValues(left: Change, names: readonly string[]): string {
  const shown = (value: unknown): string => JSON.stringify(value ?? null).slice(0, VALUE_LENGTH_MAX);
  const values = (side: Change['after']): string => names.map((name) => `${name} ${shown(side![name])}`).join(', ');
  return `${nameOf(left)} has ${values(left.after)} after the script, but ${values(left.before)} in the source`;
}

function byKey(databases: readonly DatabaseObjects[]): Map<string, Change> {
  const changes = databases.flatMap(({ name, objects }) => objects.map((each) => ({ ...each, database: name })));
  // An object can be dropped while another takes its name. The one that remains is compared.
  const ordered = changes.toSorted((a, b) => Number(b.change === 'removed') - Number(a.change === 'removed'));
  return new Map(ordered.filter((each) => !isReprinted(each)).map((each) => [keyOf(each), each]));
}

/** Returns true if Postgres only prints the object differently, as it can after a dump or a change of a column. */
function isReprinted({ change, before = {}, after = {} }: Change): boolean {
  return change === 'changed' && Object.keys(after).every((name) => isSame(before[name], after[name]));
}

function keyOf({ database, kind, schema_name: schema, on, name }: Change): string {
  return JSON.stringify([database, kind, schema, on?.kind, on?.name, on?.column, name]);
}

function formerKeyOf(change: Change): string {
  const { former_name: name = change.name, former_schema_name: schema = change.schema_name } = change;
  return keyOf({ ...change, name, schema_name: schema });
}

function nameOf({ kind, schema_name: schema, on, name }: Change): string {
  const path = (...parts: (string | undefined)[]): string => parts.filter((part) => part !== undefined).join('.');
  const what = kind === 'grant' ? 'the grant to' : kind.replaceAll('_', ' ');
  if (on === undefined || kind === 'column') return `${what} ${path(schema, on?.name, name)}`;
  return `${what} ${name} on ${path(schema, on.name, on.column)}`;
}

function notesOf(databases: readonly DatabaseObjects[]): string[] {
  return databases.flatMap(({ name, notes }) => notes.map((note) => `database ${name}: ${note}`));
}
