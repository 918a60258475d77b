/**
 * Merges the source's changes to large objects, like rows: different changes to the same object are a conflict. The
 * catalogs are written directly, because Postgres' functions lock each object that is dropped or changes its owner, and
 * the lock table has only a few thousand entries.
 */
import assert from 'node:assert/strict';
import type { Client, DatabaseError } from 'pg';
import { type Cells, LARGE_OBJECTS, type MergedTable, type RowChange } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { copyLargeObjectContents } from '../../postgres/catalog/large-object-contents.ts';
import {
  deleteLargeObjectComments,
  deleteLargeObjects,
  disownLargeObjects,
  LARGE_OBJECT_CLASS,
  listLargeObjects,
} from '../../postgres/catalog/large-objects.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { type ConflictMessage, conflictMessage } from '../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts, type FoundConflict } from '../core/conflicts.ts';
import { COLUMNS, compareLargeObjects, Oids, readLargeObjects } from '../diff/large-objects.ts';
import { lockTables } from '../core/lock-tables.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { type CellRule, decide, type RowAction } from '../core/three-way.ts';

const UNIQUE_VIOLATION = '23505';
const COUNTED = { insert: 'inserted', update: 'updated', delete: 'deleted' } as const;
const [CONTENT, OWNER, GRANTS, COMMENT] = [1, 2, 3, 4] as const;

/**
 * Locks the large objects' rows in pg_largeobject_metadata, in order to wait for a concurrent `lo_unlink()`. A table
 * lock would not wait for it, because that function releases its table locks before its transaction commits.
 */
const HOLD = 'SELECT FROM pg_largeobject_metadata WHERE oid = ANY ($1::oid[]) FOR UPDATE';
/** Creates the large objects in `$2` with the same owner and grants as the large object `$1`. */
const OWN_ALIKE = `WITH objects AS (
    INSERT INTO pg_largeobject_metadata (oid, lomowner, lomacl)
    SELECT other, lomowner, lomacl FROM pg_largeobject_metadata, unnest($2::oid[]) AS other WHERE oid = $1)
  INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
  SELECT dbid, classid, other, objsubid, refclassid, refobjid, deptype FROM pg_shdepend, unnest($2::oid[]) AS other
  WHERE classid = ${LARGE_OBJECT_CLASS} AND objid = $1
    AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())`;
const COMMENT_ON = `INSERT INTO pg_description (objoid, classoid, objsubid, description)
  SELECT oid, ${LARGE_OBJECT_CLASS}, 0, text
  FROM unnest($1::oid[], $2::text[]) AS comments (oid, text) WHERE text IS NOT NULL`;

/**
 * Merges large objects. Requires superuser sessions in the merge's transactions. `oids` are the objects that may
 * differ.
 */
export async function mergeLargeObjects(sides: MergedSides, oids: Oids, conflicts: Conflicts): Promise<MergedTable> {
  const { base, theirs, ours } = sides;
  const counts = { ...LARGE_OBJECTS, inserted: 0, updated: 0, deleted: 0 };
  const apply = async (oids: readonly string[], present: ReadonlyMap<string, Cells>): Promise<void> => {
    if (conflicts.isFull) return;
    await applyChanges(await compareLargeObjects(base, theirs, oids), present, sides, conflicts, counts);
  };
  const oidsHere = new Oids();
  for (const some of oids) {
    const here = new Set((await listLargeObjects(ours, some)).map(String));
    for (const oid of here) oidsHere.add(Number(oid));
    await apply(
      some.filter((oid) => !here.has(oid)),
      new Map(),
    );
  }
  for (const some of oidsHere) await ours.query(HOLD, [some]);
  let isLocked = false;
  for (const some of oidsHere) {
    // Large objects that already exist in the target are merged last, because changing them needs a lock that also
    // blocks readers of large objects.
    if (!isLocked) await lockTables(ours, ['pg_largeobject', 'pg_largeobject_metadata'], 'EXCLUSIVE');
    isLocked = true;
    await apply(some, await readLargeObjects(ours, some));
  }
  return counts;
}

function oidOf(change: RowChange): string {
  return (change.kind === 'insert' ? change.after : change.before)[0]!;
}

/**
 * Applies the source's changes to large objects in the merge's target. `present` has the current state of those objects
 * in the target.
 */
async function applyChanges(
  changes: readonly RowChange[],
  present: ReadonlyMap<string, Cells>,
  { ours, theirs }: MergedSides,
  conflicts: Conflicts,
  counts: MergedTable,
): Promise<void> {
  const deleted: string[] = [];
  const wanted = new Map<string, Cells>();
  const shared: string[] = [];
  for (const change of changes) {
    const oid = oidOf(change);
    const action = decideOn(change, present.get(oid), conflicts);
    if (change.kind === 'insert' && change.after[CONTENT] === present.get(oid)?.[CONTENT]) shared.push(oid);
    if (action.kind === 'none') continue;
    counts[COUNTED[action.kind]]++;
    if (action.kind === 'delete') deleted.push(oid);
    else wanted.set(oid, cellsAfter(action, present.get(oid)));
  }
  if (shared.length > 0) {
    conflicts.doubt({
      ...{ schema: LARGE_OBJECTS.schema, table: LARGE_OBJECTS.name },
      problem: `both branches created large objects with the same OID and content, such as ${shared[0]}`,
      advice: 'give them new OIDs in one branch, or resolve with theirs to let the rows of both branches share them',
    });
  }
  await refuseMissingRoles(ours, [...wanted.values()], conflicts);
  if (conflicts.all.length > 0) return;

  /**
   * Returns the large objects that differ from the target's in any of `columns`. An object that the target lacks
   * differs in all columns.
   */
  const withOther = (...columns: readonly number[]): string[] =>
    [...wanted].flatMap(([oid, cells]) => (columns.some((at) => cells[at] !== present.get(oid)?.[at]) ? [oid] : []));
  const [owned, commented] = [withOther(OWNER, GRANTS), withOther(COMMENT)];
  await deleteLargeObjects(ours, deleted);
  await disownLargeObjects(ours, owned);
  for (const alike of Map.groupBy(owned, (oid) =>
    JSON.stringify([OWNER, GRANTS].map((at) => wanted.get(oid)![at])),
  ).values()) {
    await own(ours, alike, wanted.get(alike[0]!)!);
  }
  await deleteLargeObjectComments(ours, commented);
  await ours.query(COMMENT_ON, [commented, commented.map((oid) => wanted.get(oid)![COMMENT])]);
  const copied = withOther(CONTENT);
  await copyLargeObjectContents(copied, theirs, ours);
  // Read back and verify the large objects that the merge wrote. No trigger can affect them, so a mismatch is a bug.
  const found = await readLargeObjects(ours, [...deleted, ...copied]);
  for (const oid of [...deleted, ...copied]) {
    assert(found.get(oid)?.[CONTENT] === wanted.get(oid)?.[CONTENT], `large object ${oid} is as it was written`);
  }
}

/** Decides how to merge a change to a large object, using the stored resolutions for any conflict. */
function decideOn(change: RowChange, ours: Cells | undefined, conflicts: Conflicts): RowAction {
  const found = decide(change, ours, { rules: new Map() });
  const rules = new Map<number, CellRule>();
  let prefer: 'ours' | 'theirs' | undefined;
  let isLeft = false;
  for (const { kind, column } of found.conflicts) {
    const isTwo = change.kind === 'insert' && change.after[CONTENT] !== ours![CONTENT];
    const conflict = {
      ...describe(kind, change, ours, column),
      ...(isTwo ? twoObjects(oidOf(change)) : {}),
    };
    const side = isTwo && !conflicts.isResolvedIndividually(conflict) ? undefined : conflicts.sideOf(conflict);
    if (side === undefined) conflicts.add(conflict, BOTH_SIDES);
    else if (column === undefined) prefer = side;
    else rules.set(column, { rule: side, type: 'text' });
    isLeft ||= side === undefined;
  }
  if (isLeft) return { kind: 'none' };
  return found.conflicts.length === 0 ? found.action : decide(change, ours, { prefer, rules }).action;
}

/**
 * Builds the conflict message for two new large objects with the same OID. This is common, because both branches
 * continue from the same OID counter.
 */
function twoObjects(oid: string): ConflictMessage {
  return conflictMessage('largeObjectCreatedInBoth', oid);
}

function describe(
  kind: FoundConflict['kind'],
  change: RowChange,
  ours: Cells | undefined,
  column: number | undefined,
): FoundConflict {
  const [base, theirs] = ['before' in change ? change.before : undefined, 'after' in change ? change.after : undefined];
  const shown = Object.entries({ base, ours, theirs }).flatMap(([side, cells]) => {
    if (cells === undefined) return [];
    const row = Object.fromEntries(COLUMNS.map((name, at) => [name, cells[at]]));
    return [[side, column === undefined ? JSON.stringify(row) : cells[column]!]];
  });
  return {
    ...{ kind, schema: LARGE_OBJECTS.schema, table: LARGE_OBJECTS.name, key: { loid: oidOf(change) } },
    ...(column === undefined ? {} : { column: COLUMNS[column]! }),
    ...Object.fromEntries(shown),
  };
}

/**
 * Returns a large object's properties, as row cells, after the merge's change. They are plain values, because no merge
 * rule applies to large objects.
 */
function cellsAfter(action: Extract<RowAction, { kind: 'insert' | 'update' }>, present: Cells | undefined): Cells {
  if (action.kind === 'insert') return action.cells as Cells;
  return present!.map((cell, at) => (action.cells.has(at) ? (action.cells.get(at) as string | null) : cell));
}

async function refuseMissingRoles(ours: Client, objects: readonly Cells[], conflicts: Conflicts): Promise<void> {
  const named = objects.flatMap((cells) => [cells[OWNER]!, ...grantsIn(cells).flatMap(([role]) => role ?? [])]);
  const { rows } = await ours.query<{ role: string }>(
    'SELECT role FROM unnest($1::text[]) AS role WHERE role NOT IN (SELECT rolname FROM pg_roles) ORDER BY role',
    [[...new Set(named)]],
  );
  const { schema, name: table } = LARGE_OBJECTS;
  for (const { role } of rows) {
    const why = conflictMessage('largeObjectRoleMissing', quoteName(role));
    if (conflicts.all.every((each) => each.message !== why.message)) {
      conflicts.add({ kind: 'schema', schema, table, ...why });
    }
  }
}

/** Creates large objects without content. All of them get the same owner and grants. */
async function own(ours: Client, [first, ...others]: readonly string[], cells: Cells): Promise<void> {
  try {
    await ours.query(`SET LOCAL ROLE ${quoteName(cells[OWNER]!)}`);
    await ours.query('SELECT lo_create($1)', [first]);
    await ours.query('SET LOCAL ROLE none');
    // Read the grants that `lo_create` added from default privileges (Postgres 18 and later), in order to revoke them.
    const given = grantsIn((await readLargeObjects(ours, [first!])).get(first!)!);
    const object = `LARGE OBJECT ${first}`;
    const nameOf = (role: string | null): string => (role === null ? 'PUBLIC' : quoteName(role));
    const statements = [
      ...given.map(([role, right]) => `REVOKE ${right} ON ${object} FROM ${nameOf(role)}`),
      ...grantsIn(cells).map(
        ([role, right, mayGrant]) =>
          `GRANT ${right} ON ${object} TO ${nameOf(role)}${mayGrant ? ' WITH GRANT OPTION' : ''}`,
      ),
    ];
    await ours.query(statements.join('; '));
    await ours.query(OWN_ALIKE, [first, others]);
  } catch (error) {
    if ((error as DatabaseError).code !== UNIQUE_VIOLATION) throw error;
    const message =
      'a large object with the same OID as a merged one was created concurrently in the target branch, ' +
      'so nothing was merged';
    throw new StrataError('unavailable', `${message}: try again`, { cause: error });
  }
}

function grantsIn(cells: Cells): (readonly [role: string | null, right: string, mayGrant: boolean])[] {
  return JSON.parse(cells[GRANTS] ?? '[]') as [string | null, string, boolean][];
}
