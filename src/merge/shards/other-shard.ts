/**
 * Repeats the schema change of a merge on a shard other than the home shard (home-shard.ts). The statements run with
 * the same privileges as on the home shard, and the shard rebuilds its own derived data. Its rows can cause conflicts
 * that the home shard's rows did not, for example by violating a new constraint.
 */
import type { Client } from 'pg';
import type { ShardChange, ShardResult, ShardSchemaChange } from '../../api/row-comparison.ts';
import type { BucketRange } from '../../api/shards/layout.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { clockAfter } from '../../sharding/clock.ts';
import { publishSchema } from '../../sharding/database/install.ts';
import { type Checksums, differingTables } from '../../sharding/database/references.ts';
import { Rejection } from '../../sharding/rejection.ts';
import { Conflicts } from '../core/conflicts.ts';
import { readCells } from '../core/tables.ts';
import type { UserPrivileges } from '../core/user-privileges.ts';
import { DerivedData } from '../derived/derived-data.ts';
import { AS_REPLICA } from '../diff/compare-databases.ts';
import { MERGING, runStatements } from '../rows/altered/run-statements.ts';
import { findViolationsInTables } from '../rows/constraints.ts';
import { addLabelsAndRoles } from '../schema/pending-labels.ts';

export interface ShardSession {
  /** A superuser session in the sharded database, outside a transaction. */
  readonly client: Client;
  readonly rights: UserPrivileges;
  readonly buckets: BucketRange;
}

/** Implements `ComputeMerger.repeatMerge`. After an error, the caller must end the session. */
export async function repeatOnShard(
  session: ShardSession,
  change: ShardChange,
  name: string | undefined,
): Promise<ShardResult> {
  const { client } = session;
  await client.query(`${MERGING}; ${AS_REPLICA}; SELECT strata_shards.begin_global(true, false)`);
  let found: Conflicts | undefined;
  if (change.kind === 'schema') found = await changeSchema(session, change);
  else await addLabelsAndRoles(client, change);
  const { all: conflicts = [], settledIds = [] } = found ?? {};
  await client.query(name === undefined || conflicts.length > 0 ? 'ROLLBACK' : `PREPARE TRANSACTION ${literal(name)}`);
  return { conflicts, settledIds: [...settledIds], clockUs: await clockAfter(client) };
}

export async function deleteLeftoverRows(client: Client, { first, end }: BucketRange): Promise<void> {
  await client.query('SELECT strata_shards.clean_all(int4range($1, $2))', [first, end]);
}

async function changeSchema({ client, rights, buckets }: ShardSession, change: ShardSchemaChange): Promise<Conflicts> {
  const conflicts = new Conflicts(change.settled, change.prefer, change.isOneOfSeveral ? change.database : undefined);
  const isClean = (): boolean => conflicts.all.length === 0;
  await client.query(`SET LOCAL TimeZone = ${literal(change.timeZone)}`);
  if (change.before.length + change.after.length > 0) await deleteLeftoverRows(client, buckets);
  const role = await rights.forAll(client);
  const roleName = quoteName((await readCells(client, 'SELECT current_user'))[0]![0]!);
  const target = { client, role, rights, conflicts };
  const derived = await DerivedData.of(target);
  await runStatements(target, change.before, () => Promise.resolve(false));
  if (isClean()) await derived.invalidate(change.hasNewLabels);
  if (isClean()) await derived.rebuild();
  if (isClean()) await runStatements(target, change.after, false);
  if (isClean()) await derived.invalidate();
  if (isClean()) await derived.rebuild();
  if (isClean()) await findViolationsInTables(target, derived.repairedTables, conflicts);
  if (!isClean()) return conflicts;
  await role.prepareCommit();
  await rights.asPlatform([client], async () => {
    await client.query(`DROP OWNED BY ${roleName}; DROP ROLE ${roleName}`);
    try {
      await publishSchema(client, change.publication);
    } catch (error) {
      if (!(error instanceof Rejection)) throw error;
      conflicts.add({ kind: 'schema', schema: '', table: '', message: `${error.code}: ${error.message}` });
      return;
    }
    await client.query(`SELECT strata_shards.copy_references($1, 'pg_catalog')`, [change.referenceRows]);
    for (const table of await differingReferences(client, change.checksums)) {
      const message = `ST-S011: the copies of reference table ${table} would differ between the shards`;
      conflicts.add({ kind: 'schema', schema: '', table: '', message });
    }
  });
  return conflicts;
}

async function differingReferences(client: Client, home: Checksums): Promise<string[]> {
  if (Object.keys(home).length === 0) return [];
  const { rows } = await client.query<{ checksums: Checksums }>('SELECT strata_shards.checksums(false)');
  return differingTables(home, rows[0]!.checksums);
}
