/**
 * What theirs has changed in the schema since the base, as statements for ours.
 *
 * What judges rows, as constraints do, comes after them: theirs' rows fit theirs' rules, and of rows of ours that do not, Postgres tells.
 */
import type { Fact, FactBase, StableId } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import { literal, quoteName } from '../postgres/sql-text.ts';
import type { Conflicts } from './conflicts.ts';
import { droppedWithNewValues } from './dropped-data.ts';
import { extensionUpdates } from './extension-versions.ts';
import { type Core, mergeFacts, subjectOf } from './merge-facts.ts';
import { creationOf, newRoles, noteOnRole, rolesIn } from './new-roles.ts';
import { readFacts } from './read-facts.ts';
import { readViews } from './refreshed-views.ts';
import { NOT_LOGGED, redacted, Secrets } from './secrets.ts';
import { bareTypeOf, readTables, type Table } from './tables.ts';
import { asPlatformWith, type MergeRole, type Owned, type UsersRights } from './users-rights.ts';

/** Statements, each by itself. */
export interface SchemaStep {
  /** Before any rows come. */
  readonly before: readonly string[];
  /** When all have come. */
  readonly after: readonly string[];
  /** Before both, and committed: Postgres wants that of labels of enums, and the other databases need the same roles. */
  readonly alone: readonly string[];
  /** What is run in place of those that are shown without their passwords. */
  readonly withSecrets: ReadonlyMap<string, string>;
  /** What ours gets in tables that it has, as `columnKey()` has them. */
  readonly newColumns: ReadonlySet<string>;
  /** Materialized views that it makes without rows, and that had some: as `quoteName()` has them, in the order in which they read each other. */
  readonly emptyViews: readonly string[];
  readonly notes: readonly string[];
}

export const NO_STEP: SchemaStep = {
  before: [],
  after: [],
  alone: [],
  withSecrets: new Map(),
  newColumns: new Set(),
  emptyViews: [],
  notes: [],
};

/** The table or domain that the statement changes: its owner may run there what he has put into it. */
export function ownedIn(statement: string): Owned | undefined {
  const [, kind, schema, name] = (OWNED.exec(statement) ?? []).map((each) => each.replaceAll('""', '"'));
  return name === undefined ? undefined : { schema: schema!, name, isDomain: kind === 'ALTER DOMAIN' };
}

const OWNED =
  /^(ALTER DOMAIN|ALTER (?:FOREIGN )?TABLE(?: ONLY)?|CREATE (?:UNLOGGED )?TABLE "(?:[^"]|"")+"\."(?:[^"]|"")+" PARTITION OF) "((?:[^"]|"")+)"\."((?:[^"]|"")+)" /;

export function isRetyping(statement: string): boolean {
  return /^ALTER TABLE .+ ALTER COLUMN .+ TYPE .+ USING /s.test(statement);
}

export function columnKey(schema: string, table: string, column: string): string {
  return quoteName(schema, table, column);
}

export interface SchemaSides {
  readonly base: Client;
  readonly theirs: Client;
  readonly ours: Client;
  readonly rights: UsersRights | undefined;
  /** Of ours. */
  readonly role: MergeRole | undefined;
  /** As theirs has them. */
  readonly tables: readonly Table[];
}

/** With conflicts, which are added to those that there are, it has no statements. */
export async function mergeSchema(sides: SchemaSides, conflicts: Conflicts): Promise<SchemaStep> {
  const [core, { plan }] = await Promise.all([import('@supabase/pg-delta/core'), import('@supabase/pg-delta/plan')]);
  const secrets = new Secrets();
  const [base, theirs, ours] = await Promise.all(
    [sides.base, sides.theirs, sides.ours].map((client) => readFacts(client, secrets, sides.rights)),
  );
  const facts = { base: base!.factBase, theirs: theirs!.factBase, ours: ours!.factBase };
  const written = await droppedWithNewValues(core, sides, facts, sides.tables);
  const merged = mergeFacts(core, facts, conflicts, (id) => written.has(core.encodeId(id)));
  const [known, notes] = [base!, theirs!].map(({ diagnostics }) =>
    diagnostics.filter(({ code }) => code === 'unmodeled_kind').map(({ message }) => message),
  ) as [string[], string[]];
  const newNotes = notes.filter((note) => !known.includes(note));
  for (const id of await inheritedInOurs(sides.ours, newColumns(facts.ours, merged))) {
    const message = 'inherited here, and the table’s own in the other: do here by hand first what was done there';
    conflicts.add({ ...id, kind: 'schema', message });
  }
  const updates = await extensionUpdates(sides, conflicts);
  if (conflicts.all.length > 0) return { ...NO_STEP, notes: newNotes };
  const early = withoutJudges(core, facts.ours, merged, sides.tables);
  const assumedRoles = [...rolesIn(facts.ours), ...newRoles(facts)];
  const actions: ReturnType<typeof plan>['actions'][] = [];
  try {
    for (const [from, to] of [
      [facts.ours, early],
      [early, merged],
    ] as const) {
      actions.push(plan(from, to, { scope: 'database', assumedRoles }).actions);
    }
  } catch (error) {
    // It names who needs what.
    conflicts.add({ kind: 'schema', schema: '', table: '', message: redacted((error as Error).message) });
    return { ...NO_STEP, notes: newNotes };
  }
  // What is done with a table or domain afterwards may run what its new owner has put there.
  const made = new Set(actions.flat().flatMap(({ produces }) => produces.map(core.encodeId)));
  const isGivenAway = ({ sql, consumes }: (typeof actions)[number][number]): boolean =>
    / OWNER TO "(?:[^"]|"")+"$/.test(sql) && !consumes.some((id) => made.has(core.encodeId(id)));
  actions[0] = actions[0]!.toSorted((a, b) => Number(isGivenAway(b)) - Number(isGivenAway(a)));
  for (const { sql, dataLoss, destroys } of actions.flat()) {
    const lost = dataLoss === 'none' ? undefined : destroys.find((id) => HAS_DATA.has(id.kind) && merged.has(id));
    if (lost === undefined) continue;
    const message = `${lost.kind}: it would be made anew, and its data lost (${sql}); change it here by hand first`;
    conflicts.add({ ...subjectOf(lost), message });
  }
  const bareTypes = await bareTypesOf(
    sides.theirs,
    actions.flat().flatMap(({ sql }) => RETYPING.exec(sql)?.[2] ?? []),
  );
  const texts = (some: readonly (typeof actions)[number][], isAlone: boolean): string[] =>
    some
      .flat()
      .filter(({ transactionality }) => (transactionality !== 'transactional') === isAlone)
      .map(({ sql }) =>
        sql.replace(RETYPING, (_, head: string, type: string) => `${head}${bareTypes.get(type) ?? type}`),
      )
      // Its owner fills it, and may read less than who makes it.
      .map((sql) => sql.replace(/^(CREATE MATERIALIZED VIEW .*?);?$/s, '$1 WITH NO DATA'))
      .flatMap((sql) => judgedByOwner(merged, sql))
      .map(redacted);
  const withSecrets = new Map(
    actions.flat().flatMap(({ sql }) => (redacted(sql) === sql ? [] : [[redacted(sql), secrets.reveal(sql)] as const])),
  );
  if (withSecrets.size > 0) await asPlatformWith(sides.rights, [sides.ours], () => sides.ours.query(NOT_LOGGED));
  const needed = new Set(actions.flat().flatMap(({ consumes }) => consumes.map(core.encodeId)));
  const roles = newRoles(facts).filter((name) => needed.has(core.encodeId({ kind: 'role', name })));
  const creations: string[] = [];
  for (const role of roles) creations.push(await creationOf(sides.theirs, role, rolesIn(facts.ours)));
  const madeViews = actions
    .flat()
    .flatMap(({ verb, produces: [id] }) =>
      verb === 'create' && id?.kind === 'materializedView' ? [quoteName(id.schema, id.name)] : [],
    );
  const filledViews =
    madeViews.length === 0 ? [] : (await Promise.all([sides.theirs, sides.ours].map(readViews))).flat();
  return {
    ...{
      before: [...updates, ...texts(actions.slice(0, 1), false)],
      after: texts(actions.slice(1), false),
      alone: [...creations, ...texts(actions, true)],
      withSecrets,
    },
    newColumns: new Set(
      newColumns(facts.ours, merged).map(({ schema, table, column }) => columnKey(schema, table, column)),
    ),
    emptyViews: madeViews.filter((view) => filledViews.some(({ name }) => name === view)),
    notes: [...newNotes, ...roles.map(noteOnRole)],
  };
}

/** A foreign key looks at the rows in a statement of its own, which needs no rights to both tables. Before Postgres 18 one of a partitioned table cannot. */
function judgedByOwner(merged: FactBase, sql: string): string[] {
  const [, table, schema, name, constraint] = FOREIGN_KEY.exec(sql) ?? [];
  if (table === undefined || / NOT (VALID|ENFORCED)$/.test(sql)) return [sql];
  const [of, inSchema] = [name!, schema!].map((each) => each.replaceAll('""', '"'));
  const fact = merged.get({ kind: 'table', schema: inSchema!, name: of! });
  if (fact === undefined || fact.payload['partitionKey'] !== null) return [sql];
  return [`${sql} NOT VALID`, `${table} VALIDATE CONSTRAINT ${constraint}`];
}

const FOREIGN_KEY = /^(ALTER TABLE "((?:[^"]|"")+)"\."((?:[^"]|"")+)") ADD CONSTRAINT ("(?:[^"]|"")+") FOREIGN KEY /;

/** To a column's new type, by a cast that cuts off what is too long. The assignment after one to the bare type refuses it. */
const RETYPING = /^(ALTER TABLE .+ TYPE (.+) USING .+::)\2$/s;

async function bareTypesOf(client: Client, types: readonly string[]): Promise<ReadonlyMap<string, string | null>> {
  const text = `SELECT type, ${bareTypeOf('to_regtype(type)')} FROM unnest($1::text[]) AS type`;
  return new Map((await client.query<[string, string | null]>({ text, values: [types], rowMode: 'array' })).rows);
}

interface ColumnName {
  readonly schema: string;
  readonly table: string;
  readonly column: string;
}

const HAS_DATA: ReadonlySet<string> = new Set(['table', 'column', 'sequence']);

const JUDGES: ReadonlySet<string> = new Set(['constraint', 'index', 'materializedView']);

/** `merged` while rows come: without what judges them or sums them up, and with that in new columns' old rows which theirs has there. */
function withoutJudges(core: Core, ours: FactBase, merged: FactBase, theirTables: readonly Table[]): FactBase {
  const { encodeId } = core;
  const late = new Set<string>();
  const delay = ({ id }: Fact): void => {
    if (late.has(encodeId(id))) return;
    late.add(encodeId(id));
    for (const child of merged.childrenOf(id)) delay(child);
    for (const { from } of merged.incomingEdges(id)) delay(merged.get(from)!);
  };
  for (const fact of merged.facts()) {
    const isKeyOfNewTable = fact.payload['type'] === 'p' && !ours.has(fact.parent!);
    if (JUDGES.has(fact.id.kind) && !ours.has(fact.id) && !isKeyOfNewTable) delay(fact);
  }
  const facts = merged.facts().flatMap((fact): Fact[] => {
    const { id, payload } = fact;
    const was = ours.get(id);
    if (late.has(encodeId(id))) return was === undefined ? [] : [was];
    if ((id.kind !== 'column' && id.kind !== 'default') || !ours.has(tableOf(id))) return [fact];
    if (id.kind === 'column') {
      const mayWait = payload['identity'] === null && was?.payload['notNull'] !== true;
      const type =
        was !== undefined && isShorter(payload['type'], was.payload['type']) ? was.payload['type']! : payload['type']!;
      return [{ ...fact, payload: { ...payload, type, ...(mayWait ? { notNull: false } : {}) } }];
    }
    const column = theirTables
      .find(({ schema, name }) => schema === id.schema && name === id.table)
      ?.columns.find(({ name }) => name === id.name);
    if (ours.has({ ...id, kind: 'column' }) || column === undefined || column.missing === null) return [fact];
    return [{ ...fact, payload: { expr: `${literal(column.missing)}::${column.type}` } }];
  });
  const edges = [
    ...merged.edges.filter(({ from }) => !late.has(encodeId(from))),
    ...ours.edges.filter(({ from }) => late.has(encodeId(from))),
  ];
  return core.buildFactBase(facts, edges);
}

/** Theirs has shortened its own rows, which are still to come. */
function isShorter(type: unknown, was: unknown): boolean {
  const [length, before] = [type, was].map((each) => {
    const found = /^(?:text|bpchar|character(?: varying)?(?:\((\d+)\))?)$/.exec(String(each));
    return found === null ? NaN : Number(found[1] ?? Infinity);
  });
  return length! < before!;
}

/** In tables that ours has. */
function newColumns(ours: FactBase, merged: FactBase): ColumnName[] {
  return merged.facts().flatMap(({ id }) => {
    if (id.kind !== 'column' || ours.has(id) || !ours.has(tableOf(id))) return [];
    return [{ schema: id.schema, table: id.table, column: id.name }];
  });
}

/** They are no facts. Made anew, they would have lost their values. */
async function inheritedInOurs(ours: Client, columns: readonly ColumnName[]): Promise<ColumnName[]> {
  if (columns.length === 0) return [];
  const tables = await readTables(ours);
  return columns.filter(({ schema, table, column }) =>
    tables.some(
      (each) => each.schema === schema && each.name === table && each.columns.some(({ name }) => name === column),
    ),
  );
}

function tableOf({ schema, table }: { readonly schema: string; readonly table: string }): StableId {
  return { kind: 'table', schema, name: table };
}
