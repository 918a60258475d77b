/**
 * Merges the properties that pg-delta's facts lack (read-properties.ts), one by one. A property that only the source
 * changed is taken. One that both sides changed differently is a conflict.
 */
import { isDeepStrictEqual } from 'node:util';
import type { StableId } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import { quoteName } from '../../postgres/sql-text.ts';
import { conflictMessage } from '../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts } from '../core/conflicts.ts';
import { subjectOf } from './merge-facts.ts';
import { FOREIGN_OPTION, grantOf, type Holder, type Property, readProperties } from '../diff/read-properties.ts';

export interface MergedProperties {
  /** The properties that each object must have after the merge, with the statements that set them. */
  readonly wanted: ReadonlyMap<string, Wanted>;
  /** The properties that each of the target's objects had before the merge. */
  readonly ours: ReadonlyMap<string, Holder>;
  /** The OIDs of the target's relations whose properties must change. */
  readonly differing: readonly number[];
  /** The roles that receive the grants which the merge must add to the target. */
  readonly grantees: ReadonlySet<string>;
}

interface Wanted {
  readonly isInherited: boolean;
  /** An object's properties by name, each with the object name (`sqlName`) that its SQL statements use. */
  readonly properties: ReadonlyMap<string, Property & Pick<Holder, 'sqlName'>>;
}

/**
 * SQL condition that this transaction has altered the relation `c`. It is inferred from holding a lock on it that is
 * stronger than reads and row writes take.
 */
const IS_ALTERED = `c.oid IN (
  SELECT relation FROM pg_locks
  WHERE pid = pg_backend_pid() AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock'))`;
/**
 * Matches a REVOKE on a relation, which also revokes the privileges on its columns. It is detected by its text, because
 * it takes no lock that would show the relation as altered.
 */
const REVOKED = /^REVOKE [A-Z, ]+ ON [A-Z ]*("(?:[^"]|"")+"\."(?:[^"]|"")+") FROM /;
/**
 * The column properties that pg-delta handles for a column that is not inherited. It also handles such a column's
 * grants.
 */
const OF_OWN_COLUMNS: ReadonlySet<string> = new Set(['comment', 'default', 'not_null']);

/** With `only`, takes nothing from the source but the properties of these objects, which the base lacks. */
export async function mergeProperties(
  sides: Readonly<Record<'base' | 'theirs' | 'ours', Client>>,
  conflicts: Conflicts,
  only?: readonly StableId[],
): Promise<MergedProperties> {
  const [base, source, ours] = await Promise.all([
    readProperties(sides.base),
    readProperties(sides.theirs),
    readProperties(sides.ours),
  ]);
  const names = only && new Set(only.map(nameOf));
  const theirs = names
    ? new Map([...source].filter(([key, { id }]) => !base.has(key) && names.has(nameOf(id))))
    : source;
  const wanted = new Map<string, Wanted>();
  const differing = new Set<number>();
  const grantees = new Set<string>();
  for (const [key, { id, isInherited }] of new Map([...ours, ...theirs])) {
    // This loop includes objects that only the target has, because the merge may recreate one and must then restore its
    // properties. If the source lacks the object, substitute the merge base's properties, so that the source appears
    // not to have changed them.
    const all = [base.get(key), theirs.get(key) ?? base.get(key), ours.get(key)];
    const properties = new Map<string, Property & Pick<Holder, 'sqlName'>>();
    wanted.set(key, { isInherited, properties });
    for (const name of new Set(all.flatMap((each) => Object.keys(each?.properties ?? {})))) {
      const [was, there, here] = all.map((each) => {
        const property = each?.properties[name];
        return property && { ...property, sqlName: each.sqlName };
      });
      let taken = isSame(there, was) ? here : there;
      if (ours.has(key) && !isSame(there, was) && !isSame(here, was) && !isSame(here, there)) {
        const shown = { base: was?.give ?? null, ours: here?.give ?? null, theirs: there?.give ?? null };
        const conflict = { ...subjectOf(id), ...shown, ...conflictMessage('propertyChangedInBoth', name) };
        const side = conflicts.sideOf(conflict);
        if (side === undefined) conflicts.add(conflict, BOTH_SIDES);
        if (side !== 'theirs') taken = here;
      }
      if (taken !== undefined) properties.set(name, taken);
      if (isSame(taken, here)) continue;
      if (ours.has(key)) differing.add(ours.get(key)!.oid);
      const grant = taken && grantOf(taken);
      if (grant !== undefined) grantees.add(grant.grantee);
    }
  }
  return { wanted, ours, differing: [...differing], grantees };
}

/**
 * Returns the `ALTER TABLE … NOT OF` statements to run before `statements`. While a table is typed (`CREATE TABLE …
 * OF`), Postgres forbids changing its columns or dropping its type. The merge makes the table typed again at the end.
 */
export function untypingFor({ ours, wanted }: MergedProperties, statements: readonly string[]): string[] {
  return [...ours].flatMap(([key, { id, properties }]) => {
    const type = properties['of_type'];
    if (type === undefined) return [];
    const isChanged = statements.some((each) => each.startsWith(`ALTER TABLE ${nameOf(id)} `) && / COLUMN /.test(each));
    return isChanged || !isSame(type, wanted.get(key)!.properties.get('of_type')) ? [type.takeAway] : [];
  });
}

/**
 * Returns the statements that set the merged properties. Call it after the merge's other statements (`done`) have run,
 * because those can change properties, by recreating a view or by passing a table's settings on to its partitions. Only
 * the affected relations are read, so concurrent changes to other tables are left alone.
 */
export async function propertyStatements(
  ours: Client,
  merged: MergedProperties | undefined,
  done: readonly string[],
): Promise<string[]> {
  if (merged === undefined) return [];
  const revoked = new Set(done.flatMap((each) => REVOKED.exec(each)?.[1] ?? []));
  const oids = [...merged.ours.values()].flatMap(({ id, oid }) => (revoked.has(nameOf(id)) ? [oid] : []));
  const condition = `(c.oid = ANY ('{${[...merged.differing, ...oids].join()}}') OR ${IS_ALTERED})`;
  return [...(await readProperties(ours, condition))].flatMap(([key, holder]) => {
    const wanted = merged.wanted.get(key);
    return wanted === undefined ? [] : statementsFor(holder, wanted);
  });
}

function statementsFor({ properties, sqlName, isInherited }: Holder, wanted: Wanted): string[] {
  // A table that the merge attaches as a partition (align-partitions.ts) may have been standalone when its properties
  // were planned. In that case, `wanted` omits the table's grants and the column properties in `OF_OWN_COLUMNS`. They
  // must be left as they are, not reset.
  const isAttached = isInherited && !wanted.isInherited;
  const unwanted = Object.entries(properties).filter(([name, property]) => {
    const other = wanted.properties.get(name);
    // A differing grant is revoked first, because GRANT leaves an existing grant option in place.
    if (grantOf(property) !== undefined) return !isAttached && !isSame(property, other);
    if (name.startsWith(FOREIGN_OPTION)) return !isSame(property, other);
    return other === undefined && !(isAttached && OF_OWN_COLUMNS.has(name));
  });
  const missing = [...wanted.properties].filter(([name, property]) => !isSame(property, properties[name]));
  return [
    ...unwanted.map(([, { takeAway }]) => takeAway),
    ...missing.map(([, property]) => property.give.replace(property.sqlName, () => sqlName)),
  ];
}

function isSame(a: Property | undefined, b: Property | undefined): boolean {
  return isDeepStrictEqual(a?.value, b?.value);
}

/** Returns a relation's quoted name, as pg-delta writes it. */
function nameOf(id: StableId): string {
  const { schema, table } = subjectOf(id);
  return quoteName(schema, table);
}
