/**
 * Finds the route and the shard key of a client's statement. It queries Postgres for session state, such as the search
 * path, only if the routing decision depends on that state.
 */
import { isAscii } from 'node:buffer';
import { isDeepStrictEqual } from 'node:util';
import { resolveKey } from '../../sharding/keys.ts';
import { findLiterals } from '../../sharding/literals.ts';
import { booleanOf } from '../../sharding/plan/session.ts';
import { Rejection } from '../../sharding/rejection.ts';
import type { Verdict } from '../../sharding/route.ts';
import type { ClientStatements } from '../pool/client-statements.ts';
import { FROM_CLIENT } from '../pool/messages.ts';
import type { Statement } from '../pool/statements.ts';
import { FOREGROUND_BYTES_MAX } from './background.ts';
import type { HeldPortal } from './held-portal.ts';
import type { Link } from './link.ts';
import { describe, HeldRows, ownStatement, run } from './own-statements.ts';
import { declaredTypes, hasTypes, keyValues } from './parameters.ts';
import type { Judged, RoutingSchema } from './routing-schema.ts';
import type { Shards } from './shards.ts';
import { nameAt, type Step } from './steps.ts';

export type Route = Exclude<Verdict, { route: 'ambiguous' | 'rejected' }>;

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
  types: readonly number[] | undefined;
  /** The client's connection to the shard that has this statement's portal. */
  link: Link | undefined;
  hasRun: boolean;
  /** The rows of a scatter read that the client has not fetched. */
  portal: HeldPortal | undefined;
}

export interface Settings {
  readonly searchPath: readonly string[];
  readonly scatter: boolean;
  readonly multiShard: boolean;
  /**
   * True if the session's DateStyle, extra_float_digits and encoding let values be printed as text and parsed back
   * without loss.
   */
  readonly hasExactText: boolean;
}

/** The parts of a client's session that the router needs to route a statement. */
export interface Session {
  readonly schema: RoutingSchema;
  /** True if the current transaction may have changed the session's settings. */
  readonly hasLocalSettings: boolean;
  /** Runs `work` on any one shard, in the client's transaction if it has one. */
  ask<Result>(work: (link: Link) => Promise<Result>): Promise<Result>;
}

const ANY: Route = { route: 'any' };
const NOT_UNDERSTOOD = new Set(['ST-S011', 'ST-S012', 'ST-S013', 'ST-S018']);
const BACKSLASH = 0x5c;
const READ_SETTINGS = {
  ...ownStatement(`SELECT pg_catalog.convert_to(pg_catalog.json_build_array(pg_catalog.current_schemas(true),
    pg_catalog.current_setting('strata.scatter', true), pg_catalog.current_setting('strata.multi_shard', true),
    pg_catalog.current_setting('DateStyle'),
    pg_catalog.current_setting('extra_float_digits'))::pg_catalog.text, 'UTF8')`),
  parameters: { encoded: Buffer.alloc(4), resultFormats: Buffer.from([0, 1, 0, 1]) },
};

const READ_EXEMPT = {
  ...ownStatement(`SELECT pg_catalog.convert_to(pg_catalog.concat(nspname, '.', relname), 'UTF8')
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) relnamespace
    WHERE relrowsecurity AND NOT pg_catalog.row_security_active(c.oid)`),
  parameters: READ_SETTINGS.parameters,
};
const MAY_BE_OF_POLICY = new Set(['ST-S001', 'ST-S002', 'ST-S006', 'ST-S008', 'ST-S009', 'ST-S014', 'ST-S017']);

/** Caches the routing decision of each prepared statement, which avoids a lookup by SQL text. */
const prepared = new WeakMap<Statement, Judged>();

export class Commands {
  readonly #shards: Shards;
  readonly #statements: ClientStatements;
  readonly #session: Session;
  #known: { readonly state: string; readonly schemaId: number; readonly settings: Settings } | undefined;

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
    const { text, searchPath, verdict: before } = command;
    const verdict = await schema.verdict(text, { searchPath, isScatter: before.route === 'scatter' });
    if (verdict.route !== 'shard' || before.route !== 'shard') return isDeepStrictEqual(verdict, before);
    return (verdict.isRead || !before.isRead) && keyOf({ ...command, verdict, schema }) === command.key;
  }

  async settings(): Promise<Settings> {
    const key = { state: this.#shards.state.settings, schemaId: this.#session.schema.id };
    const isReusable = !this.#session.hasLocalSettings;
    if (isReusable && this.#known?.state === key.state && this.#known.schemaId === key.schemaId)
      return this.#known.settings;
    const rows = new HeldRows();
    await this.#session.ask((link) => run(link, READ_SETTINGS, rows));
    const [searchPath, scatter, multiShard, dateStyle, digits] = JSON.parse(rows.take()[0]![0]!) as [
      string[],
      ...(string | null)[],
    ];
    const settings = {
      searchPath,
      scatter: booleanOf(scatter ?? '') === true,
      multiShard: booleanOf(multiShard ?? '') === true,
      hasExactText: dateStyle!.startsWith('ISO') && Number(digits) > 0 && this.isUtf8,
    };
    if (isReusable) this.#known = { ...key, settings };
    return settings;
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
      types: undefined,
      link: undefined,
      hasRun: false,
      portal: undefined,
    };
  }

  async #judge(command: Command): Promise<void> {
    const { schema, bound } = command;
    try {
      const verdict = (command.verdict = await this.#verdict(command, false));
      if (verdict.route === 'shard') {
        if (bound !== undefined) command.types = await this.#types(command, verdict.key);
        command.key = keyOf(command);
        if (!this.isUtf8 && command.key !== undefined) this.#checkEncoding(Buffer.from(command.key));
      }
      if (bound === undefined || command.searchPath !== undefined) return;
      const known = { schema, verdict, types: command.types };
      if (bound.statement !== undefined) prepared.set(bound.statement, known);
      else if (bound.definition.length <= FOREGROUND_BYTES_MAX) schema.parsed.set(textOf(bound), known);
    } catch (error) {
      command.verdict = await this.#asScatter(command, error).catch((other: unknown) =>
        this.#withoutPolicies(command, other),
      );
    }
  }

  /**
   * Tries to plan a statement as a scatter read, after planning it for a single shard has failed with `error`. Rethrows
   * `error` if a scatter read is not an option.
   */
  async #asScatter(command: Command, error: unknown, exempt?: readonly string[]): Promise<Route> {
    const mayScatter = error instanceof Rejection && (error.code === 'ST-S001' || error.code === 'ST-S002');
    if (!mayScatter || !(await this.settings()).scatter) throw error;
    return this.#verdict(command, true, exempt).catch((other: unknown) => {
      // If the statement is not a SELECT, report why it cannot run on a single shard. That is more useful than saying
      // that it cannot be a scatter read.
      throw other instanceof Rejection && other.message.includes('other than SELECT') ? error : other;
    });
  }

  /**
   * Plans a rejected statement again, and ignores the row security policies that do not apply to the session's role.
   * Such policies could otherwise cause the rejection of dumps and reporting queries, which read without a shard key.
   */
  async #withoutPolicies(command: Command, error: unknown): Promise<Route> {
    const mayHelp =
      error instanceof Rejection &&
      MAY_BE_OF_POLICY.has(error.code) &&
      command.schema.schema.catalog.relations.some(({ policies }) => policies.length > 0);
    if (!mayHelp || !(await this.settings()).scatter) throw error;
    const rows = new HeldRows();
    await this.#session.ask((link) => run(link, READ_EXEMPT, rows));
    const exempt = rows.take().map(([name]) => name!);
    const verdict = await this.#verdict(command, false, exempt).catch((other: unknown) =>
      this.#asScatter(command, other, exempt),
    );
    const { route } = verdict;
    if (route === 'scatter' || route === 'any' || (route === 'home' && !verdict.writes)) return verdict;
    throw error;
  }

  async #verdict(command: Command, isScatter: boolean, exempt?: readonly string[]): Promise<Route> {
    const { schema, text } = command;
    let verdict = await schema.verdict(text, isScatter || exempt ? { isScatter, exempt } : undefined);
    if (verdict.route === 'ambiguous') {
      command.searchPath = (await this.settings()).searchPath;
      verdict = await schema.verdict(text, { searchPath: command.searchPath, isScatter, exempt });
    }
    if (verdict.route === 'rejected') throw new Rejection(verdict.code, verdict.message, verdict.location);
    return verdict as Route;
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
    return (
      known ??
      schema.parameterTypes.set(text, (await this.#session.ask((link) => describe(link, { definition }))).parameterOids)
    );
  }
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
