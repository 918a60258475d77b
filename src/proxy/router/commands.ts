/**
 * Finds the route and the shard key of a client's statement. It queries Postgres for session state, such as the search
 * path, only if the routing decision depends on that state.
 */
import { isAscii } from 'node:buffer';
import { isDeepStrictEqual } from 'node:util';
import { type KeySource, resolveKey } from '../../sharding/keys.ts';
import { findLiterals } from '../../sharding/literals.ts';
import { booleanOf } from '../../sharding/plan/session.ts';
import { Rejection } from '../../sharding/rejection.ts';
import { findRoute, type Route, type Verdict } from '../../sharding/route.ts';
import type { ScatterPlan } from '../../sharding/scatter/steps.ts';
import type { RoleCatalog } from '../../sharding/schema/catalog.ts';
import { roleCatalogQuery } from '../../sharding/schema/role-catalog.ts';
import type { ClientStatements } from '../pool/client-statements.ts';
import { FROM_CLIENT } from '../pool/messages.ts';
import type { Statement } from '../pool/statements.ts';
import { FOREGROUND_BYTES_MAX } from './background.ts';
import type { Link } from './link.ts';
import { describe, selectJson, selectRows } from './own-statements.ts';
import { declaredTypes, expressionKey, hasTypes, keyValues } from './parameters.ts';
import type { Judged, RoutingSchema } from './routing-schema.ts';
import type { ResultPortal } from './scatter/results.ts';
import type { Shards } from './shards.ts';
import { nameAt, type Step } from './steps.ts';

/** One statement to execute: a simple Query or a portal. */
export interface Command {
  readonly text: Buffer;
  /**
   * Set only for a statement of the extended protocol. `definition` is the part of its Parse message after the
   * statement's name, and `bind` is its Bind message.
   */
  readonly bound:
    | { readonly definition: Buffer; readonly bind: Buffer; readonly statement: Statement | undefined }
    | undefined;
  verdict: Route;
  schema: RoutingSchema;
  /** The shard key in canonical form. Undefined if the key is NULL, which matches no row. */
  key: string | undefined;
  /** The session's search path. Set only if it was needed to decide which shards run the statement. */
  searchPath: readonly string[] | undefined;
  /** The schema as the session's role sees it. Set only if it was needed to decide which shards run the statement. */
  roleSchema: RoutingSchema | undefined;
  /** The session's `localSettings` at the time when the statement's shard key was evaluated. */
  keySettings: object | undefined;
  types: readonly number[] | undefined;
  /**
   * If not undefined, overrides the limit on the data that the shards let this statement access, which normally follows
   * from its route. Null means no limit.
   */
  access: Buffer | null | undefined;
  /** The client's connection to the shard that has this statement's portal. */
  link: Link | undefined;
  /** The shard of a key that became known only when the statement ran. */
  keyLink: Link | undefined;
  hasRun: boolean;
  /** The rows of a statement on several shards that the client has not fetched. */
  portal: ResultPortal | undefined;
}

export interface Settings {
  readonly searchPath: readonly string[];
  readonly role: string;
  readonly scatter: boolean;
  readonly multiShard: boolean;
  readonly consistentReads: boolean;
  readonly isRepeatableByDefault: boolean;
  /**
   * True if the session's DateStyle, extra_float_digits and encoding let values be printed as text and parsed back
   * without loss.
   */
  readonly hasExactText: boolean;
}

/** The parts of a client's session that the router needs to route a statement. */
export interface Session {
  readonly schema: RoutingSchema;
  /** An object that is replaced whenever the current transaction may have changed the session's settings. */
  readonly localSettings: object | undefined;
  /** Runs `work` on any one shard, in the client's transaction if it has one. */
  ask<Result>(work: (link: Link) => Promise<Result>): Promise<Result>;
}

const ANY: Route = { route: 'any' };
const NOT_UNDERSTOOD = new Set(['ST-S011', 'ST-S012', 'ST-S013', 'ST-S018']);
const BACKSLASH = 0x5c;
const READ_SETTINGS = `SELECT pg_catalog.json_build_array(pg_catalog.current_schemas(true), current_user,
  pg_catalog.current_setting('strata.scatter', true), pg_catalog.current_setting('strata.multi_shard', true),
  pg_catalog.current_setting('strata.consistent_reads', true), pg_catalog.current_setting('DateStyle'),
  pg_catalog.current_setting('extra_float_digits'), pg_catalog.current_setting('default_transaction_isolation'))`;

/** Caches the routing decision of each prepared statement, which avoids a lookup by SQL text. */
const prepared = new WeakMap<Statement, Judged>();

export class Commands {
  readonly #shards: Shards;
  readonly #statements: ClientStatements;
  readonly #session: Session;
  /**
   * Caches the session's settings: one entry for use within a transaction that has changed settings, and one for use
   * outside.
   */
  readonly #known = new Map<
    boolean,
    { readonly state: unknown; readonly schemaId: number; readonly settings: Settings }
  >();

  constructor(shards: Shards, statements: ClientStatements, session: Session) {
    this.#shards = shards;
    this.#statements = statements;
    this.#session = session;
  }

  /**
   * Converts a client's Query or Bind message to a command that is not routed yet. Returns undefined if the Bind names
   * no prepared statement.
   */
  of({ query, bind, messages }: Step): Command | undefined {
    if (query !== undefined) return this.#command(query.subarray(5, -1), undefined);
    const name = nameAt(bind!, bind!.indexOf(0, 5) + 1);
    const parse = messages.findLast((message) => message[0] === FROM_CLIENT.parse && nameAt(message, 5) === name);
    const statement = parse === undefined ? this.#statements.get(name)?.statement : undefined;
    const definition = parse?.subarray(parse.indexOf(0, 5) + 1) ?? statement?.definition;
    return (
      definition && this.#command(definition.subarray(0, definition.indexOf(0)), { definition, bind: bind!, statement })
    );
  }

  /**
   * The fast path for routing a statement, which reuses a cached routing decision. Returns false if that is not
   * possible. The caller must then use the slower, asynchronous `decide`.
   */
  decideQuickly(command: Command): boolean {
    const { schema, bound, text } = command;
    if (!this.#isPlain) return false;
    const literals = bound === undefined ? findLiterals(text, 0, text.length) : undefined;
    const known = bound && (bound.statement ? prepared.get(bound.statement) : schema.parsed.get(textOf(bound)));
    const verdict = literals
      ? schema.verdictOfShape(literals.shape)
      : known?.schema === schema
        ? known.verdict
        : undefined;
    if (verdict === undefined) return false;
    command.verdict = verdict as Route;
    command.types = known?.types;
    try {
      if (verdict.route === 'shard') command.key = keyOf(command, literals?.values);
      return true;
    } catch (error) {
      if (error instanceof Rejection) return false;
      throw error;
    }
  }

  /**
   * Decides which shards run the statement. Before it throws a Rejection, it checks that the router's cached schema is
   * current, and otherwise plans the statement again.
   */
  async decide(command: Command): Promise<void> {
    if (!this.#isPlain) this.#checkEncoding(command.text);
    for (let isCurrent = false; ; isCurrent = true) {
      command.schema = this.#session.schema;
      try {
        return await this.#judge(command);
      } catch (error) {
        if (!(error instanceof Rejection) || isCurrent) throw error;
        await this.#shards.refresh();
        if (this.#session.schema.id === command.schema.id) throw error;
      }
    }
  }

  /**
   * Routes a statement while the client's transaction is aborted. Only statements that end the transaction need a
   * route, because Postgres refuses all others. Rejects SQL that the router cannot analyze, because it could end the
   * transaction unnoticed.
   */
  async decideInFailure(command: Command): Promise<void> {
    if (!this.#isPlain) this.#checkEncoding(command.text);
    const verdict = await command.schema.verdict(command.text);
    if (verdict.route === 'session' || verdict.route === 'several') command.verdict = verdict;
    if (verdict.route !== 'rejected' || verdict.message.startsWith('relation ')) return;
    if (NOT_UNDERSTOOD.has(verdict.code)) throw new Rejection(verdict.code, verdict.message, verdict.location);
  }

  /** Returns true if the statement, planned again under the schema version `schema`, still goes to the same shards. */
  async staysUnder(command: Command, schema: RoutingSchema): Promise<boolean> {
    const { text, searchPath, roleSchema, verdict: before } = command;
    if (roleSchema !== undefined) {
      // A shard key may depend on the role's policies and column defaults, which cannot be reread while the statement
      // runs. So a statement routed by such a key never counts as valid under the new schema.
      const { role, searchPath: path } = roleSchema.schema.catalog;
      if (before.route === 'shard' || !isDeepStrictEqual(policiesOf(schema), policiesOf(roleSchema))) return false;
      return isDeepStrictEqual(await schema.withRole(role!, path!).verdict(text, { attempt: 'scatter' }), before);
    }
    const verdict = await schema.verdict(text, { searchPath });
    if (verdict.route !== 'shard' || before.route !== 'shard') return isDeepStrictEqual(verdict, before);
    return (verdict.isRead || !before.isRead) && keyOf({ ...command, verdict, schema }) === command.key;
  }

  /**
   * Call before a portal or cursor continues whose shard key comes from a session setting. Postgres evaluates the
   * setting for each row, so it must still have the value for which the statement was routed. The same holds after
   * a statement whose functions have changed settings.
   */
  async confirmKey(command: Command, since = 'the cursor was opened'): Promise<void> {
    const { verdict, roleSchema, keySettings } = command;
    if (verdict.route !== 'shard' || roleSchema === undefined || keySettings === this.#session.localSettings) return;
    const before = command.key;
    if ((await this.#keyOf(command, verdict)) === before) return;
    throw new Rejection('ST-S002', `the session has named another shard key since ${since}`);
  }

  /** Plans a statement for several shards. Returns undefined if it uses no sharded table. */
  async scatterPlanOf(sql: Buffer, attempt: 'scatter' | 'lazy'): Promise<ScatterPlan | undefined> {
    const verdict = await (await this.#roleSchema()).verdict(sql, { attempt });
    if (verdict.route === 'rejected') throw new Rejection(verdict.code, verdict.message);
    if (verdict.route !== 'scatter') return undefined;
    await this.#checkText();
    return verdict.plan;
  }

  async settings(): Promise<Settings> {
    const { localSettings, schema } = this.#session;
    const state = localSettings ?? this.#shards.state.settings;
    const known = this.#known.get(localSettings !== undefined);
    if (known?.state === state && known.schemaId === schema.id) return known.settings;
    const [searchPath, role, scatter, multiShard, consistentReads, dateStyle, digits, level] = await this.#session.ask(
      (link) => selectJson<[string[], string, ...(string | null)[]]>(link, READ_SETTINGS),
    );
    const settings = {
      searchPath,
      role,
      scatter: booleanOf(scatter ?? '') === true,
      multiShard: booleanOf(multiShard ?? '') === true,
      consistentReads: !consistentReads || booleanOf(consistentReads) !== false,
      isRepeatableByDefault: level === 'repeatable read',
      hasExactText: dateStyle!.startsWith('ISO') && Number(digits) > 0 && this.isUtf8,
    };
    this.#known.set(localSettings !== undefined, { state, schemaId: schema.id, settings });
    return settings;
  }

  /** The session's settings when they were last needed, which can be outdated. */
  get lastSettings(): Settings | undefined {
    return this.#known.get(false)?.settings;
  }

  get isUtf8(): boolean {
    const encoding = this.#shards.parameters.get('client_encoding');
    return encoding === 'UTF8' || encoding === 'SQL_ASCII';
  }

  /**
   * True if the session's encoding and `standard_conforming_strings` make Postgres parse SQL text in the same way as
   * the router's parser.
   */
  get #isPlain(): boolean {
    return this.isUtf8 && this.#shards.parameters.get('standard_conforming_strings') === 'on';
  }

  #checkEncoding(text: Buffer): void {
    const { parameters } = this.#shards;
    if (!this.isUtf8 && !isAscii(text)) {
      throw new Rejection(
        'ST-S018',
        `text that is not ASCII cannot be routed in client_encoding ${parameters.get('client_encoding')}`,
      );
    }
    if (parameters.get('standard_conforming_strings') !== 'on' && text.includes(BACKSLASH)) {
      throw new Rejection('ST-S018', 'a backslash cannot be routed while standard_conforming_strings is off');
    }
  }

  #command(text: Buffer, bound: Command['bound']): Command {
    const { schema } = this.#session;
    return {
      text,
      bound,
      verdict: ANY,
      schema,
      key: undefined,
      searchPath: undefined,
      roleSchema: undefined,
      keySettings: undefined,
      types: undefined,
      access: undefined,
      link: undefined,
      keyLink: undefined,
      hasRun: false,
      portal: undefined,
    };
  }

  async #judge(command: Command): Promise<void> {
    const { schema, bound, text } = command;
    command.roleSchema = command.key = undefined;
    const verdict = await findRoute({
      verdict: async (attempt) => {
        if (attempt !== undefined) return (command.roleSchema ??= await this.#roleSchema()).verdict(text, { attempt });
        const found = await schema.verdict(text);
        if (found.route !== 'ambiguous') return found;
        command.searchPath = (await this.settings()).searchPath;
        return schema.verdict(text, { searchPath: command.searchPath });
      },
      accept: (route) => this.#accept(command, route),
      settings: () => this.settings(),
    });
    if (bound === undefined || (command.searchPath ?? command.roleSchema) !== undefined) return;
    const known = { schema, verdict, types: command.types };
    if (bound.statement !== undefined) prepared.set(bound.statement, known);
    else if (bound.definition.length <= FOREGROUND_BYTES_MAX) schema.parsed.set(textOf(bound), known);
  }

  /** Sets the command's route and shard key. Throws a Rejection if its values or settings do not allow that route. */
  async #accept(command: Command, verdict: Route): Promise<void> {
    if (verdict.route === 'scatter' && (verdict.plan.steps.length > 1 || (verdict.plan.writes && !this.isUtf8)))
      await this.#checkText();
    command.verdict = verdict;
    if (verdict.route !== 'shard') return;
    if (command.bound !== undefined) command.types = await this.#types(command, verdict.key);
    command.key = await this.#keyOf(command, verdict);
    command.keySettings = this.#session.localSettings;
    if (!this.isUtf8 && command.key !== undefined) this.#checkEncoding(Buffer.from(command.key));
  }

  async #keyOf(command: Command, verdict: Extract<Verdict, { route: 'shard' }>): Promise<string | undefined> {
    const key: KeySource[] = [];
    for (const source of verdict.key) {
      if ('expression' in source) key.push(...(await this.#evaluate(source.expression)));
      else key.push(source);
    }
    return keyOf({ ...command, verdict: { ...verdict, key } });
  }

  /** Returns the value of an expression in the client's session, or nothing if it is NULL. CASE removes a domain. */
  async #evaluate(expression: string): Promise<KeySource[]> {
    const sql = `SELECT value, pg_catalog.pg_typeof(value)::pg_catalog.oid
      FROM (SELECT CASE WHEN true THEN ${expression} END) s (value)`;
    const [row] = await this.#session.ask((link) => selectRows(link, sql));
    const constant = expressionKey(this.#session.schema.schema.keyType, Number(row![1]), row![0] ?? null);
    return constant === null ? [] : [{ constant }];
  }

  /**
   * Rejects the statement if the session's settings make the text form of values inexact, because rows are sent between
   * shards as text.
   */
  async #checkText(): Promise<void> {
    if ((await this.settings()).hasExactText) return;
    throw new Rejection(
      'ST-S018',
      'this statement needs the UTF8 client_encoding, the ISO DateStyle, and extra_float_digits above 0',
    );
  }

  /**
   * Returns the schema as the session's role sees it. Every change of roles and privileges gives the schema a new ID.
   */
  async #roleSchema(): Promise<RoutingSchema> {
    const { schema } = this.#session;
    const { role, searchPath } = await this.settings();
    const known = schema.ofRole(role, searchPath);
    if (known !== undefined) return known;
    // The transaction's snapshot can show an older or newer schema version than the router has. In that case, use the
    // role's catalog for this statement only, and do not cache it.
    const sql = `SELECT pg_catalog.json_build_array((${roleCatalogQuery(schema.schema)}), EXISTS (
      SELECT FROM pg_catalog.pg_class WHERE relname = 'version_${schema.id}'))`;
    const [catalog, isCurrent] = await this.#session.ask((link) => selectJson<[RoleCatalog, boolean]>(link, sql));
    const found = schema.withRole(catalog, searchPath);
    if (isCurrent) schema.keepForRole(role, searchPath, found);
    return found;
  }

  /**
   * Returns the statement's parameter types, which are needed to decode its shard key. Asks Postgres for them only if
   * the client has not declared the key's type and the router has not cached it.
   */
  async #types(
    { bound, schema }: Command,
    key: Extract<Verdict, { route: 'shard' }>['key'],
  ): Promise<readonly number[]> {
    const { definition, bind, statement } = bound!;
    const described = statement && this.#statements.get(nameAt(bind, bind.indexOf(0, 5) + 1))?.description;
    const types = described?.parameterOids ?? declaredTypes(definition);
    if (hasTypes(key, types)) return types;
    const text = textOf(bound!);
    const known = schema.parameterTypes.get(text);
    if (known !== undefined) return known;
    const { parameterOids } = await this.#session.ask((link) => describe(link, { definition }));
    schema.parameterTypes.set(text, parameterOids);
    return parameterOids;
  }
}

function policiesOf({ schema }: RoutingSchema): string[] {
  return schema.catalog.relations.flatMap(({ policies }) => policies);
}

function textOf({ definition }: NonNullable<Command['bound']>): string {
  return definition.toString('latin1');
}

function keyOf(
  { verdict, schema: { schema }, bound, types = [] }: Command,
  literals: readonly string[] = [],
): string | undefined {
  const { key } = verdict as Extract<Verdict, { route: 'shard' }>;
  return resolveKey(
    schema.keyType,
    key,
    bound === undefined ? literals : keyValues(bound.bind, schema.keyType, key, types),
  );
}
