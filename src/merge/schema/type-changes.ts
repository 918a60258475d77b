/** Handles ALTER COLUMN … TYPE: which dependent objects must be dropped while it runs, and which cast it uses. */
import type { Fact, FactBase } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import { bareTypeOf } from '../../postgres/catalog/relations.ts';
import { withDependents } from './early-schema.ts';
import { isGenerated } from './generated-columns.ts';
import type { Core } from './merge-facts.ts';
import type { SchemaSides } from './schema-step.ts';

const NAME = '"(?:[^"]|"")+"';
const HEAD = `ALTER TABLE (?<table>${NAME}\\.${NAME}) ALTER COLUMN (?<column>${NAME}) TYPE `;
/** Matches the ALTER COLUMN … TYPE … USING statement that pg-delta generates for a column's type change. */
const PLANNED = new RegExp(
  `^(?<change>${HEAD}(?<type>.+?)(?<collation> COLLATE .+)?) USING \\k<column>::\\k<type>\\k<collation>$`,
  's',
);

/**
 * The kinds of dependent objects that obstruct a column's type change: Postgres rejects the change, or cannot cast the
 * default. Generated columns obstruct it too.
 */
const IN_THE_WAY: ReadonlySet<string> = new Set(['default', 'trigger']);
/** The kinds of dependent objects whose new definition may be valid only with the column's new type. */
const REDEFINED: ReadonlySet<string> = new Set(['constraint', 'index', 'policy', 'rule', 'view']);

/**
 * Splits a schema change into steps if column types change. pg-delta does not order the statements for a column's
 * dependent objects after the column's type change, so an intermediate schema omits those objects. Returns the schemas
 * in order, starting with `from` and ending with `to`. pg-delta plans the statements from each schema to the next.
 */
export function statesOfTypeChanges(core: Core, from: FactBase, to: FactBase): FactBase[] {
  const isRetyped = ({ id, payload }: Fact): boolean =>
    id.kind === 'column' && from.has(id) && from.get(id)!.payload['type'] !== payload['type'];
  const mustWait = (fact: Fact): boolean => {
    const { id, payload } = fact;
    const before = from.get(id);
    const isUnchanged = before !== undefined && core.contentHash(before.payload) === core.contentHash(payload);
    return isGenerated(fact) || IN_THE_WAY.has(id.kind) || (REDEFINED.has(id.kind) && !isUnchanged);
  };
  const dependents = to
    .facts()
    .filter(isRetyped)
    .flatMap(({ id }) => [...to.childrenOf(id), ...to.incomingEdges(id).map((edge) => to.get(edge.from)!)]);
  const absent = withDependents(core, to, dependents.filter(mustWait));
  if (absent.size === 0) return [from, to];
  const facts = to.facts().filter(({ id }) => !absent.has(core.encodeId(id)));
  const edges = to.edges.filter((edge) => !absent.has(core.encodeId(edge.from)));
  return [from, core.buildFactBase(facts, edges), to];
}

/** A parsed type change. The table and column names are quoted. */
export interface TypeChange {
  readonly table: string;
  readonly column: string;
  readonly withoutUsing: string;
  /** The type that USING casts to. */
  readonly castType: string;
}

/** Parses a statement from `typeChangeStatements()`. Returns undefined if it has no USING cast. */
export function parseTypeChange(statement: string): TypeChange | undefined {
  const pattern = new RegExp(`^(?<withoutUsing>${HEAD}.+) USING \\k<column>(?:::text)?::(?<castType>.+)$`, 's');
  return pattern.exec(statement)?.groups as TypeChange | undefined;
}

export function isTypeChange(statement: string): boolean {
  return new RegExp(`^${HEAD}`).test(statement);
}

/**
 * Maps each column type change that pg-delta planned to the statement to run instead. pg-delta's explicit cast would
 * truncate overlong values, and would rewrite the table even if only the length limit grows.
 */
export async function typeChangeStatements(
  { theirs, ours }: Pick<SchemaSides, 'theirs' | 'ours'>,
  planned: readonly { readonly sql: string }[],
): Promise<Map<string, string>> {
  const statements = new Map<string, string>();
  for (const { sql } of planned) {
    const { change, table, column, type } = PLANNED.exec(sql)?.groups ?? {};
    if (change === undefined) continue;
    const [before, after] = await Promise.all([
      describeType(ours, TYPE_OF_COLUMN, [table!, column!]),
      describeType(theirs, 'to_regtype($1)', [type!]),
    ]);
    // Cast to the new type without its length limit. An explicit cast would truncate overlong values, whereas the
    // assignment to the column rejects them. One enum is cast to another through text, because Postgres has no direct
    // cast.
    const through = before.isEnum === true && after.isEnum === true ? '::text' : '';
    const needsCast = after.bareType === null || before.bareType !== after.bareType;
    statements.set(sql, needsCast ? `${change} USING ${column}${through}::${after.bareType ?? type}` : change);
  }
  return statements;
}

const TYPE_OF_COLUMN = `(SELECT atttypid FROM pg_attribute
  WHERE attrelid = to_regclass($1) AND attname = (parse_ident($2))[1])`;

/**
 * Describes a Postgres data type, for planning a column's type change. Both fields are null if the type does not exist.
 */
interface TypeDescription {
  readonly bareType: string | null;
  /** True for an enum or an array of an enum. */
  readonly isEnum: boolean | null;
}

async function describeType(client: Client, oid: string, values: readonly string[]): Promise<TypeDescription> {
  const { rows } = await client.query<TypeDescription>(
    `SELECT ${bareTypeOf(oid)} AS "bareType",
       (SELECT bool_or(e.typtype = 'e')
        FROM pg_type t JOIN pg_type e ON e.oid IN (t.oid, t.typelem)
        WHERE t.oid = ${oid}) AS "isEnum"`,
    [...values],
  );
  return rows[0]!;
}
