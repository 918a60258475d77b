/** Runs a schema plan in the target, and records each object in the branch's state. */
import type { DatabaseError } from 'pg';
import { StrataError } from '../../base/errors.ts';
import { type Table, tablesQuery } from '../../pg-tools/schema/catalog.ts';
import { describeObject, isIndex, relationKey, type SchemaObject } from '../../pg-tools/schema/objects.ts';
import { isAltered, PARKING_SCHEMA, type SchemaPlan, type Strategy } from '../../pg-tools/schema/plan.ts';
import { outlineOf } from '../../pg-tools/schema/table-changes.ts';
import { arrayLiteral, literal, quoteName } from '../../postgres/sql-text.ts';
import type { BranchState } from './branch-state.ts';
import { PRIVILEGE_KINDS } from './migrations/earlier-state.ts';
import { CLOSED, closedPolicy } from './privileges/closed-policies.ts';
import { withColumnOrder } from './target/column-order.ts';
import { addUnchecked, type DisabledTrigger } from './target/disabled-triggers.ts';
import { attemptRoutine, isRoutine, withSearchPath } from './target/routines.ts';
import type { TargetSession } from './target/session.ts';

/** Thrown if a schema plan fails in the target. The engine then tries the next of the `STRATEGIES` (schema/plan.ts). */
export class PlanFailed extends Error {}

const INSUFFICIENT_PRIVILEGE = '42501';
const FOREIGN_KEY_VIOLATION = '23503';
const UNDEFINED_TABLE = '42P01';
/** A failure to create or remove one of these does not mean that the schema plan is wrong. */
const ANNOTATIONS = ['COMMENT', ...PRIVILEGE_KINDS];
const OWNED_BY = /^ALTER SEQUENCE ((?:"[^"]*"|[^" ])+) OWNED BY ([^]*?)\.(?:(?:"[^"]*")+|\w+);\s*$/;

export class SchemaWriter {
  readonly #session: TargetSession;
  readonly #state: BranchState;
  readonly #plan: SchemaPlan;
  readonly #strategy: Strategy;
  /** The target's objects before the plan. */
  readonly #old: ReadonlyMap<string, SchemaObject>;
  readonly #parks: boolean;
  readonly #disabled: readonly DisabledTrigger[];

  constructor(
    session: TargetSession,
    state: BranchState,
    plan: SchemaPlan,
    strategy: Strategy,
    disabled: readonly DisabledTrigger[],
  ) {
    this.#disabled = disabled;
    [this.#session, this.#state, this.#plan, this.#strategy] = [session, state, plan, strategy];
    this.#old = new Map(state.objects().map((object) => [object.key, object]));
    this.#parks = [...plan.kept.values()].some(({ removals }) => removals.at(-1)?.endsWith(PARKING_SCHEMA));
  }

  get altersAnything(): boolean {
    return [...this.#plan.kept.values()].some(isAltered);
  }

  /** Removes what the source no longer has, dependent objects first. */
  async remove(): Promise<void> {
    if (this.#parks) await this.#session.run([`CREATE SCHEMA ${PARKING_SCHEMA}`]);
    for (const object of [...this.#old.values()].reverse()) {
      const undo = this.#plan.drops.get(object.key);
      if (undo === undefined) {
        await this.#session.run(this.#plan.kept.get(object.key)!.removals);
        continue;
      }
      this.#state.delete(object.key);
      if (object.failure !== undefined && closedPolicy(object)) await this.#session.attempt(object.undo);
      else if (this.#strategy === 'recreate all')
        await this.#session.attempt(undo.replace(/^(DROP [^]*?)(?: CASCADE)?;?\s*$/, '$1 CASCADE'));
      else if (ANNOTATIONS.includes(object.kind)) await this.#session.attempt(undo);
      else if (undo !== '') await this.#session.run([undo]);
    }
  }

  /** Creates an object, or alters one that stays. */
  async add(object: SchemaObject): Promise<void> {
    const alteration = this.#plan.kept.get(object.key);
    if (alteration === undefined) {
      const failure = await this.#create(object);
      return this.#state.set(failure === undefined ? object : { ...object, failure });
    }
    if (isRoutine(object) && isAltered(alteration)) {
      const error = await attemptRoutine(this.#session, object, alteration.additions[0]!);
      if (error !== undefined) throw error;
    } else {
      await this.#session.run(alteration.additions);
    }
    const { copy } = this.#state.get(object.key)!;
    // `STORAGE` identifies a table's contents by its TOAST table, or by its relfilenode if it has none. If ALTER TABLE
    // added a TOAST table but kept the relfilenode, record the new identifier, so that the table is not copied again.
    const storage = object.table && copy?.storage === String(object.table.file) && { storage: object.table.storage };
    this.#state.set(copy === undefined ? object : { ...object, copy: { ...copy, ...storage } });
  }

  /** Adds the defaults and constraints that the stream's older rows might have violated. */
  async restrict(wanted: readonly SchemaObject[]): Promise<void> {
    await this.#session.run(wanted.flatMap(({ key }) => this.#plan.kept.get(key)?.restrictions ?? []));
    if (this.#parks) await this.#session.run([`DROP SCHEMA ${PARKING_SCHEMA}`]);
  }

  /** Reads the altered tables back from the target, and compares them with the source's. */
  async verify(wanted: readonly SchemaObject[], major: number): Promise<void> {
    const altered = wanted.flatMap(({ key, table }) => {
      const [alteration, old] = [this.#plan.kept.get(key), this.#old.get(key)?.table];
      return table && alteration && (isAltered(alteration) || old!.columnsVersion !== table.columnsVersion)
        ? [table]
        : [];
    });
    if (altered.length === 0) return;
    const from = `(SELECT c.*, nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      WHERE c.oid = ANY (${arrayLiteral(altered.map(({ name }) => name))}::regclass[]))`;
    const found = await this.#session.readQualified<Table>(tablesQuery(from, major));
    const outlines = new Map(found.map((table) => [quoteName(table.schema, table.ownName), outlineOf(table)]));
    const wrong = altered.find((table) => outlines.get(quoteName(table.schema, table.ownName)) !== outlineOf(table));
    if (wrong !== undefined) throw new PlanFailed(`table ${wrong.name} differs from the source's after it was altered`);
  }

  /**
   * A partition can be attached only if it has its parent's constraints. Its definition lacks those that are NOT VALID,
   * and it has missed those that the parent got while it was detached.
   */
  async #inheritConstraints({ name, parents, constraints }: Table): Promise<void> {
    const parent = this.#state.get(relationKey(parents[0]!))!.table!;
    const missing = await this.#session.readQualified<{ name: string; sql: string }>(
      `SELECT conname AS name, pg_get_constraintdef(oid) AS sql FROM pg_constraint
       WHERE conrelid = ${literal(parent.name)}::regclass AND (contype = 'c' OR contype = 'n' AND NOT convalidated)
         AND conname NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = ${literal(name)}::regclass)`,
    );
    for (const each of missing) {
      const { sql } = constraints.find((own) => own.name === each.name) ?? each;
      await this.#session.run([`ALTER TABLE ${name} ADD CONSTRAINT ${quoteName(each.name)} ${sql}`]);
    }
  }

  /** OWNED BY needs a sequence with the table's owner, and a new object still belongs to the project's role. */
  async #shareOwner(definition: string): Promise<void> {
    const [, sequence, table] = OWNED_BY.exec(definition) ?? [];
    const { rows } = await this.#session.client.query<{ owner: string }>(
      `SELECT pg_get_userbyid(t.relowner) AS owner FROM pg_class s, pg_class t
       WHERE s.oid = to_regclass($1) AND t.oid = to_regclass($2) AND s.relowner <> t.relowner`,
      [sequence, table],
    );
    if (rows.length === 0) return;
    const sql = `ALTER SEQUENCE ${sequence} OWNER TO ${quoteName(rows[0]!.owner)}`;
    await this.#session.asPlatform(() => this.#session.run([sql]));
  }

  async #attempt(object: SchemaObject): Promise<DatabaseError | undefined> {
    const { definition, needs, table } = object;
    if (isRoutine(object)) return attemptRoutine(this.#session, object, definition);
    if (table !== undefined) {
      const parents = table.parents.flatMap((oid) => this.#state.get(relationKey(oid))?.table ?? []);
      return this.#session.attempt(await withColumnOrder(this.#session, definition, table, parents));
    }
    const error = await this.#session.attempt(definition);
    const disabled =
      error?.code === FOREIGN_KEY_VIOLATION && this.#disabled.find(({ constraint }) => constraint.oid === object.oid);
    if (disabled) return (await addUnchecked(this.#session, object, disabled)) && error;
    // The class 42 includes the errors for unknown names.
    if (!isIndex(object) || !error?.code?.startsWith('42')) return error;
    const needed = needs.flatMap((key) => this.#state.get(key) ?? []);
    const sql = withSearchPath(definition, needed);
    return sql === undefined ? error : this.#session.attempt(sql);
  }

  /** Closes a policy that could not be created, if it is restrictive. Returns the reason to record. */
  async #closePolicy(policy: SchemaObject, failure: string): Promise<string> {
    const sql = closedPolicy(policy);
    if (sql === undefined) return failure;
    const error = await this.#session.attempt(sql);
    if (error !== undefined && error.code !== UNDEFINED_TABLE) throw error;
    return `${failure}; ${CLOSED}`;
  }

  /**
   * Creates an object in the target. If that fails and following can continue without the object, returns the reason.
   */
  async #create(object: SchemaObject): Promise<string | undefined> {
    const { kind, key, name, needs, definition, undo } = object;
    const lacking = needs.map((each) => this.#state.get(each)).find((each) => each?.failure !== undefined);
    // A partition that is detached keeps its parent's foreign keys as its own.
    if (kind === 'FK CONSTRAINT' && this.#strategy === 'alter') await this.#session.attempt(undo);
    if (kind === 'TABLE ATTACH') await this.#inheritConstraints(this.#state.get(object.partition!)!.table!);
    if (kind === 'SEQUENCE OWNED BY' && lacking === undefined) await this.#shareOwner(definition);
    const error = lacking === undefined ? await this.#attempt(object) : undefined;
    const failure = lacking === undefined ? error?.message : `it needs ${describeObject(lacking)}`;
    if (failure === undefined) return undefined;
    const message = `could not create ${describeObject(object)}: ${failure}`;
    if (kind === 'EXTENSION') {
      const remedy = /preload/.test(failure) ? 'preload it with "strata projects update --preload"' : 'install it';
      throw new StrataError('conflict', `${message}: ${remedy}, or run ${copyWithout('extension', name)}`);
    }
    const isExpected =
      lacking !== undefined ||
      error!.code === INSUFFICIENT_PRIVILEGE ||
      ANNOTATIONS.includes(kind) ||
      this.#old.get(key)?.failure !== undefined;
    // A failed ATTACH PARTITION always fails the plan, because the parent table would lack the partition's rows.
    if (kind === 'TABLE ATTACH' || (!isExpected && this.#strategy === 'alter')) throw new PlanFailed(message);
    if (kind === 'POLICY') return this.#closePolicy(object, failure);
    if (kind !== 'TABLE') return failure;
    const cause = lacking === undefined ? '' : ` (${lacking.failure})`;
    throw new StrataError(
      'conflict',
      `${message}${cause}: to leave it out, run ${copyWithout('table', object.table!.name)}`,
    );
  }
}

function copyWithout(kind: string, name: string): string {
  return `"strata follow copy --exclude-${kind} ${name}" with your other exclusions`;
}
