/**
 * Turns the source's schema changes since the base into statements for the target.
 *
 * Constraints and other objects that validate rows are created after the rows are merged. The source's rows satisfy the
 * source's constraints, and Postgres reports any target rows that do not.
 */
import type { FactBase, StableId } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import type { SchemaSides, SchemaStep } from './schema-step.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { conflictMessage } from '../core/conflict-messages.ts';
import type { Conflicts } from '../core/conflicts.ts';
import { droppedWithNewValues } from './dropped-data.ts';
import { tableOf, withCollatedTypes, withColumnOrder, schemaDuringRowMerge } from './early-schema.ts';
import { extensionUpdates } from '../diff/extension-versions.ts';
import { dropExpressions, isGenerated } from './generated-columns.ts';
import { mergeDatabaseProperties } from './merge-database.ts';
import { mergeFacts, subjectOf } from './merge-facts.ts';
import { LABELS_REMAIN } from './merge-labels.ts';
import { mergeMemberPrivileges } from './member-privileges.ts';
import { mergeProperties, untypingFor } from './merge-properties.ts';
import { creationOf, newRoles, noteOnRole, rolesIn } from './new-roles.ts';
import type { Owned } from '../core/owners-path.ts';
import { readFacts } from '../diff/read-facts.ts';
import { readViews } from './refreshed-views.ts';
import { restoredTables } from './restored-tables.ts';
import { type Action, statementsOf } from './schema-statements.ts';
import { statesOfTypeChanges } from './type-changes.ts';
import { NOT_LOGGED, redacted, Secrets } from '../diff/secrets.ts';
import { readTables } from '../core/tables.ts';
import { asPlatformWith } from '../core/user-privileges.ts';

export const NO_STEP: SchemaStep = {
  before: [],
  after: [],
  alone: [],
  withSecrets: new Map(),
  newColumns: new Set(),
  emptyViews: [],
  notes: [],
};

/**
 * Returns the table or domain that a statement changes, so that the statement can run user code as that object's owner.
 */
export function ownedIn(statement: string): Owned | undefined {
  const [, kind, schema, name] = (OWNED.exec(statement) ?? []).map((each) => each.replaceAll('""', '"'));
  return name === undefined ? undefined : { schema: schema!, name, isDomain: kind === 'ALTER DOMAIN' };
}

const NAME_TEXT = '(?:[^"]|"")+';
const NEW_PARTITION = `CREATE (?:UNLOGGED )?TABLE "${NAME_TEXT}"\\."${NAME_TEXT}" PARTITION OF`;
const OWNED = new RegExp(
  `^(ALTER DOMAIN|ALTER (?:FOREIGN )?TABLE(?: ONLY)?|${NEW_PARTITION}) "(${NAME_TEXT})"\\."(${NAME_TEXT})" `,
);

export function columnKey(schema: string, table: string, column: string): string {
  return quoteName(schema, table, column);
}

/** Plans the schema merge. If there are conflicts, they are added to `conflicts` and the result has no statements. */
export async function mergeSchema(sides: SchemaSides, conflicts: Conflicts): Promise<SchemaStep> {
  const [core, { plan }] = await Promise.all([import('@supabase/pg-delta/core'), import('@supabase/pg-delta/plan')]);
  const secrets = new Secrets();
  const [base, theirs, ours] = await Promise.all(
    [sides.base, sides.theirs, sides.ours].map((client) => readFacts(client, secrets, sides.rights)),
  );
  const all = { base: base!.factBase, theirs: theirs!.factBase, ours: ours!.factBase };
  const only = sides.restoring && restoredTables(core, all, sides.restoring);
  const facts = { ...all, theirs: only?.theirs ?? all.theirs };
  const written = await droppedWithNewValues(core, sides, facts, sides.tables);
  const merged = mergeFacts(core, facts, conflicts, (id) => written.has(core.encodeId(id)));
  const database = only
    ? { statements: [], grantees: [], notes: only.notes }
    : await mergeDatabaseProperties(sides, conflicts);
  for (const id of await inheritedInOurs(sides.ours, newColumns(facts.ours, merged))) {
    conflicts.add({ ...id, kind: 'schema', ...conflictMessage('inheritedInTarget') });
  }
  for (const { id, payload } of merged.facts()) {
    const here = id.kind === 'table' ? facts.ours.get(id) : undefined;
    if (here === undefined || here.payload['partitionKey'] === payload['partitionKey']) continue;
    conflicts.add({ ...subjectOf(id), ...conflictMessage('partitionedDifferently') });
  }
  const properties = await mergeProperties(sides, conflicts, only?.restored);
  const members = only ? { early: [], late: [], grantees: [] } : await mergeMemberPrivileges(sides, conflicts);
  const updates = only ? [] : await extensionUpdates(sides, conflicts);
  if (conflicts.all.length > 0) return { ...NO_STEP, notes: database.notes };
  const plain = dropExpressions(core, facts, merged);
  const early = schemaDuringRowMerge(core, plain.ours, merged, sides);
  const assumedRoles = [...rolesIn(facts.ours), ...newRoles(facts)];
  const actions: (readonly Action[])[] = [];
  const between = (from: FactBase, to: FactBase): readonly Action[] => {
    const states = statesOfTypeChanges(core, withCollatedTypes(core, from), withCollatedTypes(core, to));
    return states.slice(1).flatMap((next, at) => plan(states[at]!, next, { scope: 'database', assumedRoles }).actions);
  };
  const inOrder = (): readonly Action[] => {
    try {
      return between(plain.ours, withColumnOrder(core, plain.ours, early));
    } catch {
      // The new columns could not be created in the source's order, so plan the schema changes again with any order
      // allowed. This happens if a column depends on a later column through a function.
      return between(plain.ours, early);
    }
  };
  try {
    actions.push(inOrder(), between(early, merged));
  } catch (error) {
    // Report pg-delta's error as a conflict. Its message names the dependency that it cannot satisfy.
    conflicts.add({ kind: 'schema', schema: '', table: '', message: redacted((error as Error).message) });
    return { ...NO_STEP, notes: database.notes };
  }
  // Change owners first, because later statements on a table or domain may run its new owner's code.
  const made = new Set(actions.flat().flatMap(({ produces }) => produces.map(core.encodeId)));
  const isGivenAway = ({ sql, consumes }: Action): boolean =>
    / OWNER TO "(?:[^"]|"")+"$/.test(sql) && !consumes.some((id) => made.has(core.encodeId(id)));
  // Change the owners of tables before the owners of sequences. If a sequence belongs to a table, Postgres changes its
  // owner together with the table's, and does not change it separately.
  const turnOf = (action: Action): number =>
    isGivenAway(action) ? Number(action.sql.startsWith('ALTER SEQUENCE')) : 2;
  actions[0] = actions[0]!.toSorted((a, b) => turnOf(a) - turnOf(b));
  const isComputed = (id: StableId): boolean =>
    isGenerated(merged.get(id)) &&
    (isGenerated(facts.ours.get(id)) ||
      (facts.base.has(id) && !isGenerated(facts.base.get(id)) && !written.has(core.encodeId(id))));
  const keepsData = (id: StableId): boolean => HAS_DATA.has(id.kind) && merged.has(id) && !isComputed(id);
  for (const { sql, dataLoss, destroys } of actions.flat()) {
    const lost = dataLoss === 'none' ? undefined : destroys.find(keepsData);
    if (lost === undefined) continue;
    conflicts.add({ ...subjectOf(lost), ...conflictMessage('recreationLosesData', lost.kind, sql) });
  }
  const { before, after, alone } = await statementsOf(sides, merged, actions[0]!, actions[1]!);
  const afterExtensions = before.findLastIndex((sql) => sql.startsWith('CREATE EXTENSION ')) + 1;
  const first = before.toSpliced(afterExtensions, 0, ...members.early);
  const withSecrets = new Map(
    actions.flat().flatMap(({ sql }) => (redacted(sql) === sql ? [] : [[redacted(sql), secrets.reveal(sql)] as const])),
  );
  if (withSecrets.size > 0) await asPlatformWith(sides.rights, [sides.ours], () => sides.ours.query(NOT_LOGGED));
  const needed = new Set(actions.flat().flatMap(({ consumes }) => consumes.map(core.encodeId)));
  const grantees = new Set([...properties.grantees, ...database.grantees, ...members.grantees]);
  const roles = newRoles(facts).filter(
    (name) => needed.has(core.encodeId({ kind: 'role', name })) || grantees.has(name),
  );
  const creations: string[] = [];
  for (const role of roles) creations.push(await creationOf(sides.theirs, role, rolesIn(facts.ours)));
  return {
    ...{
      before: [...database.statements, ...updates, ...untypingFor(properties, before), ...plain.statements, ...first],
      after: [...after, ...members.late],
      properties,
      alone: [...creations, ...alone],
      withSecrets,
    },
    verification: {
      before: facts.ours,
      expected: merged,
      readAgain: async () => (await readFacts(sides.ours, secrets, sides.rights)).factBase,
    },
    newColumns: new Set(
      newColumns(facts.ours, merged).map(({ schema, table, column }) => columnKey(schema, table, column)),
    ),
    emptyViews: await emptyViewsOf(sides, actions.flat()),
    notes: [...database.notes, ...roles.map(noteOnRole), ...(alone.length > 0 ? [LABELS_REMAIN] : [])],
  };
}

/** Returns the materialized views that had rows and are recreated empty (`SchemaStep.emptyViews`). */
async function emptyViewsOf(sides: SchemaSides, actions: readonly Action[]): Promise<string[]> {
  const madeViews = actions.flatMap(({ verb, produces: [id] }) =>
    verb === 'create' && id?.kind === 'materializedView' ? [quoteName(id.schema, id.name)] : [],
  );
  const filledViews =
    madeViews.length === 0 ? [] : (await Promise.all([sides.theirs, sides.ours].map(readViews))).flat();
  return madeViews.filter((view) => filledViews.some(({ name }) => name === view));
}

interface ColumnName {
  readonly schema: string;
  readonly table: string;
  readonly column: string;
}

const HAS_DATA: ReadonlySet<string> = new Set(['table', 'column', 'sequence']);

/** Returns the columns that the merge adds to the target's existing tables. */
function newColumns(ours: FactBase, merged: FactBase): ColumnName[] {
  return merged.facts().flatMap(({ id }) => {
    if (id.kind !== 'column' || ours.has(id) || !ours.has(tableOf(id))) return [];
    return [{ schema: id.schema, table: id.table, column: id.name }];
  });
}

/**
 * Returns those of `columns` that the target already has by inheritance. pg-delta does not list inherited columns, and
 * recreating them would lose their values.
 */
async function inheritedInOurs(ours: Client, columns: readonly ColumnName[]): Promise<ColumnName[]> {
  if (columns.length === 0) return [];
  const tables = await readTables(ours);
  return columns.filter(({ schema, table, column }) =>
    tables.some(
      (each) => each.schema === schema && each.name === table && each.columns.some(({ name }) => name === column),
    ),
  );
}
