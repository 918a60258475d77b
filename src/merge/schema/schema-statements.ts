/**
 * Converts the plan of pg-delta, the schema diff library, to the statements that a merge runs. They are rewritten so
 * that they truncate no values and need only an owner's privileges. Secrets in them are redacted for display.
 */
import { isDeepStrictEqual } from 'node:util';
import type { FactBase, StableId } from '@supabase/pg-delta/core';
import type { plan } from '@supabase/pg-delta/plan';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import type { SchemaSides, SchemaStep } from './schema-step.ts';
import { withVirtualColumns } from '../diff/read-facts.ts';
import { redacted } from '../diff/secrets.ts';
import { inheritingStatements } from './inheriting-tables.ts';
import { withPublicationScopes } from './publication-scopes.ts';
import { typeChangeStatements } from './type-changes.ts';

export type Action = ReturnType<typeof plan>['actions'][number];

/**
 * Converts pg-delta's actions to statements. `early` has the actions to run before the rows are merged, and `late`
 * those to run after.
 */
export async function statementsOf(
  sides: Pick<SchemaSides, 'theirs' | 'ours'>,
  merged: FactBase,
  early: readonly Action[],
  late: readonly Action[],
): Promise<Pick<SchemaStep, 'before' | 'after' | 'alone'>> {
  const all = [...early, ...late];
  const made = all.flatMap(({ produces }) => produces);
  const typeChanges = await typeChangeStatements(sides, all);
  const creations = await inheritingStatements(
    sides.theirs,
    all.map(({ sql }) => sql),
  );
  const texts = (actions: readonly Action[], isAlone: boolean): string[] =>
    actions
      .filter(({ transactionality }) => (transactionality !== 'transactional') === isAlone)
      .flatMap(({ sql, produces }) => [
        ...sameOwners(merged, made, sql),
        sql,
        ...propertiesOfRebuiltEnum(merged, all, sql),
        ...produces.flatMap((id) => replicaIdentityBy(merged, id)),
      ])
      // Remove ON ONLY, which Postgres prints for a partitioned index. The partitions would get no index, so it would
      // be invalid.
      .map((sql) => sql.replace(ON_ONLY, '$1 ON '))
      .map((sql) => typeChanges.get(sql) ?? creations.get(sql) ?? sql)
      .map(withVirtualColumns)
      // Create materialized views empty. They are filled later as their owner, who may have fewer privileges than the
      // merge role.
      .map((sql) => sql.replace(/^(CREATE MATERIALIZED VIEW .*?);?$/s, '$1 WITH NO DATA'))
      .flatMap((sql) => withSeparateValidation(merged, sql))
      .map(redacted);
  const after = [...texts(late, false), ...columnGrantsAgain(merged, all)];
  const phases = await withPublicationScopes(sides.ours, merged, { before: texts(early, false), after });
  return { ...phases, alone: texts(all, true) };
}

const ON_ONLY = /^(CREATE (?:UNIQUE )?INDEX (?:"(?:[^"]|"")+"|\S+)) ON ONLY /;

/** Returns the column grants to repeat, because a REVOKE on a table also revokes its column privileges. */
function columnGrantsAgain(merged: FactBase, actions: readonly Action[]): string[] {
  const all = new Set(actions.map(({ sql }) => sql));
  return merged.facts().flatMap(({ id, payload }) => {
    if (id.kind !== 'acl' || id.column === undefined || !('schema' in id.target && 'name' in id.target)) return [];
    const table = `TABLE ${quoteName(id.target.schema!, id.target.name)}`;
    const grantee = id.grantee === 'PUBLIC' ? id.grantee : quoteName(id.grantee);
    if (!all.has(`REVOKE ALL ON ${table} FROM ${grantee}`)) return [];
    const [privileges, grantable] = [payload['privileges'], payload['grantable'] ?? []] as [string[], string[]];
    const option = (privilege: string): string => (grantable.includes(privilege) ? ' WITH GRANT OPTION' : '');
    return privileges.map(
      (each) => `GRANT ${each} (${quoteName(id.column!)}) ON ${table} TO ${grantee}${option(each)}`,
    );
  });
}

/**
 * Returns the statements that restore an enum's owner, grants and comment. pg-delta omits them when it recreates an
 * enum that loses or reorders labels.
 */
function propertiesOfRebuiltEnum(merged: FactBase, actions: readonly Action[], sql: string): string[] {
  const [, schema, name] = (NEW_ENUM.exec(sql) ?? []).map((each) => each.replaceAll('""', '"'));
  if (schema === undefined || name === undefined) return [];
  const [id, type] = [{ kind: 'type', schema, name } as const, `TYPE ${quoteName(schema, name)}`];
  if (!actions.some((action) => action.sql.startsWith(`ALTER ${type} RENAME TO `))) return [];
  const owner = merged.outgoingEdges(id).find(({ kind }) => kind === 'owner')?.to;
  const parts = merged.childrenOf(id).flatMap(({ id: part, payload }) => {
    if (part.kind === 'comment') return `COMMENT ON ${type} IS ${literal(payload['text'] as string)}`;
    if (part.kind !== 'acl' || (payload['privileges'] as string[]).length === 0) return [];
    const option = ((payload['grantable'] ?? []) as string[]).length > 0 ? ' WITH GRANT OPTION' : '';
    return `GRANT USAGE ON ${type} TO ${part.grantee === 'PUBLIC' ? part.grantee : quoteName(part.grantee)}${option}`;
  });
  const owning = owner?.kind === 'role' ? [`ALTER ${type} OWNER TO ${quoteName(owner.name)}`] : [];
  return [...owning, `REVOKE ALL ON ${type} FROM PUBLIC`, ...parts];
}

/** Returns the statement that makes a recreated index the replica identity again. */
function replicaIdentityBy(merged: FactBase, id: StableId): string[] {
  if (id.kind !== 'index' && id.kind !== 'constraint') return [];
  const table = merged.get(id)?.parent;
  if (table?.kind !== 'table' || merged.get(table)?.payload['replicaIdentityIndex'] !== id.name) return [];
  return [`ALTER TABLE ${quoteName(table.schema, table.name)} REPLICA IDENTITY USING INDEX ${quoteName(id.name)}`];
}

/**
 * Prepares for an ALTER SEQUENCE … OWNED BY statement, for which Postgres requires the sequence and the table to have
 * the same owner. A new object initially belongs to the merge's temporary role. So if exactly one of the two is new,
 * this returns a statement that gives the new one the table's final owner. For any other `sql`, it returns no
 * statement.
 */
function sameOwners(merged: FactBase, made: readonly StableId[], sql: string): string[] {
  const names = OWNED_BY.exec(sql)
    ?.slice(1)
    .map((each) => each.replaceAll('""', '"'));
  if (names === undefined) return [];
  const table = { kind: 'table', schema: names[2]!, name: names[3]! } as const;
  const both = [{ kind: 'sequence', schema: names[0]!, name: names[1]! } as const, table];
  const [fresh, another] = both.filter((id) => made.some((each) => isDeepStrictEqual(each, id)));
  const owner = merged.outgoingEdges(table).find(({ kind }) => kind === 'owner')?.to;
  if (fresh === undefined || another !== undefined || owner?.kind !== 'role') return [];
  return [`ALTER ${fresh.kind.toUpperCase()} ${quoteName(fresh.schema, fresh.name)} OWNER TO ${quoteName(owner.name)}`];
}

const NAME = '"((?:[^"]|"")+)"';
const NEW_ENUM = new RegExp(`^CREATE TYPE ${NAME}\\.${NAME} AS ENUM `);
const OWNED_BY = new RegExp(`^ALTER SEQUENCE ${NAME}\\.${NAME} OWNED BY ${NAME}\\.${NAME}\\.`);

/**
 * Splits a statement that adds a foreign key into ADD … NOT VALID and VALIDATE CONSTRAINT. Only the first needs
 * privileges on both tables, and only the second reads rows. The statement for a partitioned table is left whole,
 * because Postgres before 18 rejects NOT VALID there.
 */
function withSeparateValidation(merged: FactBase, sql: string): string[] {
  const [, table, schema, name, constraint] = FOREIGN_KEY.exec(sql) ?? [];
  if (table === undefined || / NOT (VALID|ENFORCED)$/.test(sql)) return [sql];
  const [of, inSchema] = [name!, schema!].map((each) => each.replaceAll('""', '"'));
  const fact = merged.get({ kind: 'table', schema: inSchema!, name: of! });
  if (fact === undefined || fact.payload['partitionKey'] !== null) return [sql];
  return [`${sql} NOT VALID`, `${table} VALIDATE CONSTRAINT ${constraint}`];
}

const FOREIGN_KEY = /^(ALTER TABLE "((?:[^"]|"")+)"\."((?:[^"]|"")+)") ADD CONSTRAINT ("(?:[^"]|"")+") FOREIGN KEY /;
