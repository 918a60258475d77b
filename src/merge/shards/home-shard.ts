/**
 * The home shard's part in a merge into a sharded database (docs/internals/merge.md). The merge runs there as in any
 * database, within a global transaction. This module applies the rules that the router applies to DDL, and decides the
 * two-phase commit with the other shards (other-shard.ts).
 */
import { randomUUID } from 'node:crypto';
import type { Client } from 'pg';
import type {
  LabelsAndRoles,
  MergedTable,
  MergeOutcome,
  OtherShards,
  ShardChange,
  ShardResult,
  ShardSchemaChange,
} from '../../api/row-comparison.ts';
import { type BucketRange, COMMIT_PREFIX } from '../../api/shards/layout.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { SEQUENCE_BLOCK } from '../../sharding/buckets.ts';
import { clockAfter } from '../../sharding/clock.ts';
import { publishSchema } from '../../sharding/database/install.ts';
import type { Checksums } from '../../sharding/database/references.ts';
import { loadParser, parseStatements } from '../../sharding/parse.ts';
import { planDefinition } from '../../sharding/plan/definitions.ts';
import { Rejection } from '../../sharding/rejection.ts';
import type { Catalog } from '../../sharding/schema/catalog.ts';
import { isUserTable, qualifiedName, type ShardedSchema } from '../../sharding/schema/declaration.ts';
import { withKeyArguments } from '../../sharding/schema/key-arguments.ts';
import { schemaProblems } from '../../sharding/schema/problems.ts';
import {
  type Declared,
  type Described,
  nextSchema,
  publication,
  readStoredSchema,
} from '../../sharding/schema/stored-schema.ts';
import type { Conflicts } from '../core/conflicts.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { asPlatformWith, type UserPrivileges } from '../core/user-privileges.ts';
import { ownedIn } from '../schema/merge-schema.ts';
import { ColumnSequences } from './column-sequences.ts';
import { deleteLeftoverRows } from './other-shard.ts';

const BEGIN_GLOBAL = 'SELECT strata_shards.begin_global(true, true)';
/** Selects the roles that the open transaction has created. */
const NEW_ROLES = `SELECT string_agg(quote_ident(rolname), ', ' ORDER BY rolname) FROM pg_authid
  WHERE xmin = pg_current_xact_id()::xid`;

type Published = Pick<ShardSchemaChange, 'publication' | 'referenceRows' | 'checksums'>;

export class HomeShard {
  /** The calls of `strata_shards.declare` that would have the same effect as the declarations that the merge made. */
  readonly declarations: string[] = [];
  readonly #client: Client;
  readonly #rights: UserPrivileges | undefined;
  readonly #conflicts: Conflicts;
  /** The target's stored schema before the merge. */
  readonly #before: ShardedSchema;
  /** The source's stored schema. Undefined if the source is not sharded. */
  readonly #source: ShardedSchema | undefined;
  readonly #sequences: ColumnSequences;

  private constructor(
    client: Client,
    rights: UserPrivileges | undefined,
    conflicts: Conflicts,
    [before, source]: readonly (ShardedSchema | undefined)[],
    sequences: ColumnSequences,
  ) {
    this.#client = client;
    this.#rights = rights;
    this.#conflicts = conflicts;
    this.#before = before!;
    this.#source = source;
    this.#sequences = sequences;
  }

  /** Makes the merge's transaction a global one. Both sessions must still have the superuser's privileges. */
  static async begin({ ours, theirs }: MergedSides, rights: UserPrivileges | undefined, conflicts: Conflicts) {
    await Promise.all([ours.query(BEGIN_GLOBAL), loadParser()]);
    const schemas = await Promise.all([ours, theirs].map(readStoredSchema));
    return new HomeShard(ours, rights, conflicts, schemas, await ColumnSequences.read(ours, schemas[0]!));
  }

  /**
   * Adds a conflict for each statement that the router would reject. If there is none, deletes the leftover rows, which
   * a new constraint would otherwise be checked against. Call it after the merge's renames.
   */
  async beforeStatements(statements: readonly string[], buckets: BucketRange): Promise<void> {
    if (statements.length === 0) return;
    await this.#underRules(async () => {
      const schema = nextSchema(this.#before, (await this.#describe()).catalog);
      for (const statement of statements) {
        try {
          checkStatement(statement, schema);
        } catch (error) {
          this.#reject(error, statement);
        }
      }
      if (this.#conflicts.all.length > 0) return;
      await deleteLeftoverRows(this.#client, buckets);
    });
  }

  /**
   * Checks the merged schema against the rules, and stores it for the routers. Resolves to undefined if it adds a
   * conflict, or if the other shards have nothing to repeat.
   */
  publish(
    statements: readonly string[],
    tables: readonly MergedTable[],
    sequences: MergeOutcome['sequences'] = [],
  ): Promise<Published | undefined> {
    return this.#underRules(async () => {
      const written = tables.filter(({ inserted, updated, deleted }) => inserted + updated + deleted > 0);
      const described = await this.#describe();
      const schema = await this.#declaredSchema(described.catalog, written);
      if (statements.length + written.length + this.declarations.length === 0) return undefined;
      for (const table of await this.#sequences.tablesWithNew(schema)) {
        const message = `a new sequence would repeat the IDs that ${qualifiedName(table)} has on other shards`;
        this.#reject(new Rejection('ST-S014', message));
      }
      for (const { kind, object, message } of schemaProblems(schema)) {
        const advice = `no statement can use it until you run "strata shards declare"`;
        if (kind === 'undeclared_table') this.#conflicts.notes.push(`${object} has no shard key: ${advice}`);
        else this.#reject(new Rejection(kind === 'function' ? 'ST-S009' : 'ST-S015', `${object}: ${message}`));
      }
      for (const { schema, name } of sequences.filter(({ lastValue }) => Number(lastValue) >= SEQUENCE_BLOCK)) {
        this.#reject(new Rejection('ST-S014', `sequence ${schema}.${name} would repeat the IDs of another shard`));
      }
      const classOf = ({ schema: space, name }: MergedTable) => schema.classOf(schema.findRelation(space, name)!).kind;
      for (const { schema: space, name } of written.filter((table) => classOf(table) === 'sharded')) {
        this.#reject(new Rejection('ST-S011', `rows cannot be merged into sharded table ${space}.${name}`));
      }
      if (this.#conflicts.all.length > 0) return undefined;
      const published = JSON.stringify(publication(schema, described));
      await publishSchema(this.#client, published);
      const references = written.filter((table) => classOf(table) === 'reference');
      return { publication: published, ...(await this.#readReferences(references)) };
    });
  }

  /**
   * Returns the merged schema. A new table gets the class that it has in a sharded source, and the functions that the
   * source has confirmed are confirmed. A migration tool's table without a class becomes unsharded when it gets rows,
   * because only an empty table can be declared later.
   */
  async #declaredSchema(catalog: Catalog, written: readonly MergedTable[]): Promise<ShardedSchema> {
    const ask = <Result>(sql: string) => selectValue<Result>(this.#client, sql);
    const next = async (from: ShardedSchema, declared?: Declared): Promise<ShardedSchema> =>
      nextSchema(from, await withKeyArguments(catalog, from.catalog, declared, ask), declared);
    let schema = await next(this.#before);
    const declare = async (declared: Declared): Promise<void> => {
      schema = await next(schema, declared);
      const values = [declared.kind, declared.name, ...(declared.key === undefined ? [] : [declared.key])];
      this.declarations.push(`CALL strata_shards.declare(${values.map(literal).join(', ')})`);
    };
    const known = new Set(this.#before.catalog.relations.map(({ oid }) => oid));
    for (const table of catalog.relations.filter((each) => isUserTable(each) && each.parents.length === 0)) {
      const theirs = known.has(table.oid) ? undefined : this.#source?.findRelation(table.schema, table.name);
      const [own, name] = [schema.classOf(table), qualifiedName(table)];
      const { kind, ...key } = theirs === undefined ? own : this.#source!.classOf(theirs);
      if (kind !== 'undeclared') {
        if (JSON.stringify({ kind, ...key }) !== JSON.stringify(own)) await declare({ kind, name, ...key });
      } else if (written.some((each) => each.schema === table.schema && each.name === table.name)) {
        await declare({ kind: 'unsharded', name });
      }
    }
    const confirmed = new Set(schema.confirmedNames);
    for (const name of this.#source?.confirmedNames ?? []) {
      if (confirmed.has(name) || !catalog.routines.some((each) => qualifiedName(each) === name)) continue;
      const routine = this.#source!.catalog.routines.find((each) => qualifiedName(each) === name && each.keyArgument);
      await declare({ kind: 'function', name, key: routine?.keyArgument!.declared });
    }
    return schema;
  }

  /** Reads all rows of the written reference tables, and the checksums of those that were written or altered. */
  async #readReferences(written: readonly MergedTable[]): Promise<Omit<Published, 'publication'>> {
    const client = this.#client;
    const names = written.map(({ schema, name }) => quoteName(schema, name));
    await client.query('SELECT strata_shards.record_rows($1)', [JSON.stringify(names)]);
    return {
      referenceRows: await selectValue<string>(client, 'SELECT strata_shards.take_changes(NULL)::text'),
      checksums: await selectValue<Checksums>(client, `SELECT strata_shards.checksums(${names.length === 0})`),
    };
  }

  #describe(): Promise<Described> {
    return selectValue(this.#client, 'SELECT strata_shards.describe()');
  }

  /** Runs `work` as the superuser. If it throws a `Rejection`, adds a conflict and resolves to undefined. */
  #underRules<T>(work: () => Promise<T>): Promise<T | undefined> {
    const reject = (error: unknown) => this.#reject(error);
    return asPlatformWith(this.#rights, [this.#client], () => work().catch(reject));
  }

  #reject(error: unknown, statement?: string): undefined {
    if (!(error instanceof Rejection)) throw error;
    const about = statement === undefined ? undefined : ownedIn(statement);
    const message = `${error.code}: ${error.message}${statement === undefined ? '' : `: ${statement}`}`;
    const conflict = { kind: 'schema', schema: about?.schema ?? '', table: about?.name ?? '' } as const;
    const advice = error.code === 'ST-S009' ? CONFIRM : CHANGE_SOURCE;
    this.#conflicts.addOnce({ ...conflict, message: `${message}; ${advice}`, idText: message });
  }
}

const CHANGE_SOURCE = 'the target is sharded, so change this in the source branch, then merge again';
const CONFIRM =
  'confirm it with "strata shards declare --function" in a sharded source, or create and confirm it in the target, ' +
  'then merge again';

/**
 * Records the decision of a two-phase commit in the home shard's open transaction, and has the other shards prepare
 * `change`. Unless the result has conflicts, the commit of that transaction then commits the change on all shards.
 */
export function prepareOthers(
  client: Client,
  rights: UserPrivileges | undefined,
  shards: OtherShards,
  change: ShardChange,
): Promise<ShardResult & { readonly name: string }> {
  return asPlatformWith(rights, [client], async () => {
    const name = `${COMMIT_PREFIX}${randomUUID()}`;
    await client.query('SELECT strata_shards.decide($1)', [name]);
    const result = await shards.prepare(change, name);
    await clockAfter(client, result.clockUs);
    return { ...result, name };
  });
}

/** Calls `run`, which adds enum labels and roles in the open transaction, and commits that change on all shards. */
export async function commitOnAllShards(
  client: Client,
  { database, shards }: { readonly database: string; readonly shards: OtherShards },
  change: LabelsAndRoles,
  run: () => Promise<void>,
): Promise<void> {
  if (database !== shards.database) {
    await run();
    // Only the home shard has the other databases, but roles belong to all shards.
    const roles = await selectValue<string | null>(client, NEW_ROLES);
    if (roles !== null) {
      throw new Error(`a sharded branch gets new roles only with database ${shards.database}: create ${roles} first`);
    }
    await client.query('COMMIT');
    return;
  }
  await client.query(BEGIN_GLOBAL);
  await run();
  const { name } = await prepareOthers(client, undefined, shards, change);
  await client.query('COMMIT');
  await shards.commit(name, await clockAfter(client));
}

/** Throws a `Rejection` if the shards could not all run the statement with the result of one Postgres. */
function checkStatement(text: string, schema: ShardedSchema): void {
  for (const statement of parseStatements(text)) {
    if (planDefinition(statement, schema) === undefined) {
      throw new Rejection('ST-S011', 'a sharded database does not support this statement');
    }
  }
}

async function selectValue<Value>(client: Client, text: string): Promise<Value> {
  return (await client.query<[Value]>({ text, rowMode: 'array' })).rows[0]![0];
}
