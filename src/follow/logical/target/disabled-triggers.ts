/**
 * Follows DISABLE TRIGGER for the internal triggers of foreign keys and deferrable constraints, which pg_dump omits.
 * Only a superuser may change them.
 */
import type { DatabaseError } from 'pg';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import { FIRST_NORMAL_OID } from '../../../postgres/relation.ts';
import { literal } from '../../../postgres/sql-text.ts';
import type { TargetSession } from './session.ts';

export interface DisabledTrigger {
  readonly table: string;
  /** The same on both servers, unlike the trigger's name. */
  readonly identity: string;
  /** The constraint, or for a partition its topmost parent. */
  readonly constraint: { readonly oid: number; readonly table: string; readonly name: string };
}

/** A trigger that fires only in replicas counts as disabled. */
export const DISABLED_TRIGGERS = triggersQuery(`tgenabled IN ('D', 'R')`);

export async function followDisabledTriggers(target: TargetSession, wanted: readonly DisabledTrigger[]): Promise<void> {
  const tables = [...new Set(wanted.map(({ table }) => `to_regclass(${literal(table)})`))];
  const disabled = new Set(wanted.map(({ identity }) => identity));
  const own = await target.readQualified<DisabledTrigger & { name: string; isDisabled: boolean }>(
    triggersQuery(`tgenabled = 'D' OR tgrelid = ANY (ARRAY[${tables.join()}]::oid[])`),
  );
  const statements = own
    .filter(({ identity, isDisabled }) => isDisabled !== disabled.has(identity))
    .map(
      ({ table, name, isDisabled }) => `ALTER TABLE ONLY ${table} ${isDisabled ? 'ENABLE' : 'DISABLE'} TRIGGER ${name}`,
    );
  if (statements.length > 0) await target.asPlatform(() => target.run(statements));
}

/** Creates a foreign key that is valid in the source, although its disabled triggers have let rows violate it. */
export async function addUnchecked(
  target: TargetSession,
  { definition }: SchemaObject,
  { constraint: { table, name } }: DisabledTrigger,
): Promise<DatabaseError | undefined> {
  const error = await target.attempt(definition.replace(/;\s*$/, ' NOT VALID'));
  const sql = `WITH RECURSIVE family AS (
      SELECT oid FROM pg_constraint WHERE conrelid = ${literal(table)}::regclass AND conname = ${literal(name)}
      UNION SELECT k.oid FROM pg_constraint k JOIN family ON conparentid = family.oid
    ) UPDATE pg_constraint SET convalidated = true WHERE oid IN (TABLE family)`;
  if (error === undefined) await target.asPlatform(() => target.run([sql]));
  return error;
}

function triggersQuery(condition: string): string {
  return `SELECT tgrelid::regclass::text AS table, quote_ident(tgname) AS name, tgenabled = 'D' AS "isDisabled",
      ROW(tgrelid::regclass, tgfoid, conrelid::regclass, conname)::text AS identity,
      json_build_object('oid', root.oid::int8, 'table', conrelid::regclass, 'name', conname) AS constraint
    FROM pg_trigger, LATERAL (WITH RECURSIVE chain AS (
        SELECT oid, conparentid, conrelid, conname FROM pg_constraint WHERE oid = tgconstraint
        UNION SELECT k.oid, k.conparentid, k.conrelid, k.conname
          FROM pg_constraint k JOIN chain ON k.oid = chain.conparentid
      ) SELECT * FROM chain WHERE conparentid = 0) AS root
    WHERE tgisinternal AND tgfoid < ${FIRST_NORMAL_OID} AND (${condition})`;
}
