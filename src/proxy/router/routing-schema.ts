/** One version of a sharded database's schema, with the routing decisions that are cached for it. */
import { isUtf8 } from 'node:buffer';
import { LRUCache } from 'lru-cache';
import type { KeySource } from '../../sharding/keys.ts';
import { withMarkers } from '../../sharding/literals.ts';
import { STATEMENT_BYTES_MAX, tooLarge } from '../../sharding/parse.ts';
import { Rejection } from '../../sharding/rejection.ts';
import { type Question, rejected, routeText, type Verdict } from '../../sharding/route.ts';
import type { ShardedSchema } from '../../sharding/schema/declaration.ts';
import type { RoleCatalog } from '../../sharding/schema/catalog.ts';
import { withRole } from '../../sharding/schema/role-catalog.ts';
import { contentOf } from '../../sharding/schema/stored-schema.ts';
import { FOREGROUND_BYTES_MAX, inBackground } from './background.ts';

const CACHED_MAX = 5_000;
const CACHED_BYTES_MAX = 8 * 1024 * 1024;
const TEXT_BYTES_MAX = 64 * 1024;
const ROLES_MAX = 16;

/**
 * The cached routing decision and parameter types of a prepared statement, and the schema version for which they are
 * valid.
 */
export interface Judged {
  readonly schema: RoutingSchema;
  readonly verdict: Verdict;
  readonly types: readonly number[] | undefined;
}

export class RoutingSchema {
  readonly id: number;
  readonly schema: ShardedSchema;
  /**
   * Caches the parameter types that Postgres has inferred for a statement. The key is the statement's text and declared
   * types, as in its Parse message.
   */
  readonly parameterTypes = new Cache<readonly number[]>();
  /**
   * Caches routing decisions for statements that clients parse anew for every execution. The key is the statement's
   * text and parameter types.
   */
  readonly parsed = new Cache<Judged>();
  readonly #verdicts = new Cache<Verdict>();
  readonly #shapes = new Cache<Verdict | null>();
  readonly #roles = new LRUCache<string, RoutingSchema>({ max: ROLES_MAX });
  #json: string | undefined;

  constructor(id: number, schema: ShardedSchema) {
    this.id = id;
    this.schema = schema;
  }

  /** Returns the cached schema as a role sees it under a search path. */
  ofRole(role: string, searchPath: readonly string[]): RoutingSchema | undefined {
    return this.#roles.get([role, ...searchPath].join('\0'));
  }

  keepForRole(role: string, searchPath: readonly string[], schema: RoutingSchema): void {
    this.#roles.set([role, ...searchPath].join('\0'), schema);
  }

  withRole(catalog: RoleCatalog, searchPath: readonly string[]): RoutingSchema {
    return new RoutingSchema(this.id, withRole(this.schema, catalog, searchPath));
  }

  verdict(text: Buffer, options?: Omit<Question, 'sql'>): Verdict | Promise<Verdict> {
    if (text.length > STATEMENT_BYTES_MAX) return rejected(tooLarge(text.length));
    if (text.length > TEXT_BYTES_MAX) return this.#judge(text, options);
    const key =
      options === undefined ? text.toString('latin1') : `${text.toString('latin1')}\0${JSON.stringify(options)}`;
    const known = this.#verdicts.get(key);
    if (known !== undefined) return known;
    const verdict = this.#judge(text, options);
    return verdict instanceof Promise
      ? verdict.then((found) => this.#verdicts.set(key, found))
      : this.#verdicts.set(key, verdict);
  }

  /**
   * Returns the routing decision shared by all statements that differ only in their literals (sharding/literals.ts). It
   * treats the shard key's literals as parameters. Returns undefined if each statement must be planned separately.
   */
  verdictOfShape(shape: string): Verdict | undefined {
    const known = this.#shapes.get(shape);
    return (known === undefined ? this.#shapes.set(shape, this.#judgeShape(shape)) : known) ?? undefined;
  }

  #judge(text: Buffer, options: Omit<Question, 'sql'> | undefined): Verdict | Promise<Verdict> {
    if (!isUtf8(text)) return rejected(new Rejection('ST-S018', 'the statement is not valid UTF-8'));
    const question = { ...options, sql: text.toString() };
    if (text.length <= FOREGROUND_BYTES_MAX) return routeText(this.schema, question);
    this.#json ??= JSON.stringify(contentOf(this.schema));
    return inBackground('verdict', { json: this.#json, question });
  }

  #judgeShape(shape: string): Verdict | null {
    const { sql, markers } = withMarkers(shape);
    const verdict = routeText(this.schema, { sql });
    if ('binarySource' in verdict) return null;
    if (verdict.route === 'any' || verdict.route === 'home') return verdict;
    if (verdict.route !== 'shard') return null;
    const key: KeySource[] = [];
    for (const source of verdict.key) {
      const index = 'constant' in source ? markers.indexOf(source.constant) : -1;
      if (index < 0) return null;
      key.push({ parameter: index + 1 });
    }
    return { ...verdict, key };
  }
}

/** A cache that is cleared completely when it is full. */
class Cache<Value> {
  readonly #values = new Map<string, Value>();
  #bytes = 0;

  get(key: string): Value | undefined {
    return this.#values.get(key);
  }

  set(key: string, value: Value): Value {
    if (this.#values.size >= CACHED_MAX || this.#bytes > CACHED_BYTES_MAX) {
      this.#values.clear();
      this.#bytes = 0;
    }
    this.#values.set(key, value);
    this.#bytes += key.length;
    return value;
  }
}
