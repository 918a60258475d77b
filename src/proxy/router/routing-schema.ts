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
  readonly parameterTypes = createCache<readonly number[]>();
  /**
   * Caches routing decisions for statements that clients parse anew for every execution. The key is the statement's
   * text and parameter types.
   */
  readonly parsed = createCache<Judged>();
  readonly #verdicts = createCache<Verdict>();
  readonly #shapes = createCache<Verdict | false>();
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
    const keep = (found: Verdict): Verdict => {
      this.#verdicts.set(key, found);
      return found;
    };
    return verdict instanceof Promise ? verdict.then(keep) : keep(verdict);
  }

  /**
   * Returns the routing decision shared by all statements that differ only in their literals (sharding/literals.ts). It
   * treats the shard key's literals as parameters. Returns undefined if each statement must be planned separately.
   */
  verdictOfShape(shape: string): Verdict | undefined {
    let verdict = this.#shapes.get(shape);
    if (verdict === undefined) this.#shapes.set(shape, (verdict = this.#judgeShape(shape)));
    return verdict || undefined;
  }

  #judge(text: Buffer, options: Omit<Question, 'sql'> | undefined): Verdict | Promise<Verdict> {
    if (!isUtf8(text)) return rejected(new Rejection('ST-S018', 'the statement is not valid UTF-8'));
    const question = { ...options, sql: text.toString() };
    if (text.length <= FOREGROUND_BYTES_MAX) return routeText(this.schema, question);
    this.#json ??= JSON.stringify(contentOf(this.schema));
    return inBackground('verdict', { json: this.#json, question });
  }

  #judgeShape(shape: string): Verdict | false {
    const { sql, markers } = withMarkers(shape);
    const verdict = routeText(this.schema, { sql });
    if ('binarySource' in verdict) return false;
    if (verdict.route === 'any' || verdict.route === 'home') return verdict;
    if (verdict.route !== 'shard') return false;
    const key: KeySource[] = [];
    for (const source of verdict.key) {
      const index = 'constant' in source ? markers.indexOf(source.constant) : -1;
      if (index < 0) return false;
      key.push({ parameter: index + 1 });
    }
    return { ...verdict, key };
  }
}

/**
 * Limits both the number of entries and the bytes of their keys. The option `max` would allocate all slots at once,
 * for every role of every schema.
 */
function createCache<Value extends object | false>(): LRUCache<string, Value> {
  return new LRUCache<string, Value>({
    maxSize: CACHED_BYTES_MAX,
    sizeCalculation: (_, key) => Math.max(key.length, Math.floor(CACHED_BYTES_MAX / CACHED_MAX)),
  });
}
