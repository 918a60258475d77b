/**
 * Parses a request to `/sql`, in the format of `@neondatabase/serverless`.
 *
 *   body      {"query": "…", "params": […]}                     one statement
 *             {"queries": [{"query": "…", "params": […]}, …]}   several statements in one transaction
 *   headers   Neon-Raw-Text-Output, Neon-Array-Mode: true       values in Postgres' text format; rows as arrays
 *             Neon-Batch-Isolation-Level, -Read-Only, -Deferrable   the transaction's characteristics
 */
import type { IncomingHttpHeaders } from 'node:http';
import { StrataError } from '../../base/errors.ts';
import { JsonReader, type Token } from './json-reader.ts';
import { readParameterText } from './parameter-text.ts';
import { runAtOnce, type Sliced } from './slices.ts';
import { limitExceeded } from './sql-error.ts';

export interface Statement {
  readonly text: string;
  /** The parameters in Postgres' text format. null stands for SQL NULL. */
  readonly parameters: readonly (string | null)[];
  readonly isArrayMode: boolean;
}

export interface SqlRequest {
  readonly statements: readonly Statement[];
  /**
   * The BEGIN statement for a request with a list of `queries`, which run in one transaction. Undefined for a request
   * with a single `query`.
   */
  readonly begin: string | undefined;
  readonly isRawText: boolean;
  /** Response headers that report the transaction characteristics in effect. */
  readonly headers: Readonly<Record<string, string>>;
}

/** The most parameters of one statement. The Postgres protocol stores their count in 16 bits. */
const PARAMETERS_MAX = 65_535;
const STATEMENTS_MAX = 100_000;
/** The limit on the parameters of all statements in a request together. */
const REQUEST_PARAMETERS_MAX = 5_000_000;
const SPLIT = 'split it into several requests';
const ISOLATION_LEVELS: ReadonlyMap<string | undefined, string> = new Map([
  ['ReadUncommitted', 'READ UNCOMMITTED'],
  ['ReadCommitted', 'READ COMMITTED'],
  ['RepeatableRead', 'REPEATABLE READ'],
  ['Serializable', 'SERIALIZABLE'],
]);
const SHAPE = 'expected {"query": "…", "params": […]} or {"queries": [{"query": "…"}, …]}';

/**
 * The properties of the JSON request body, or of one element of its `queries`. A property is null if its value has the
 * wrong type.
 */
interface Members {
  query?: string | null;
  params?: (string | null)[] | null;
  arrayMode?: boolean;
  queries?: Members[] | null;
}

/** Parses a request to `/sql`. Throws `bad-request`, or a SqlError for a request that exceeds a limit. */
export function* readSqlRequest(headers: IncomingHttpHeaders, body: Buffer): Sliced<SqlRequest> {
  const payload = yield* new BodyReader(decodeText(body)).read();
  const isArrayMode = isTrue(headers['neon-array-mode']);
  const isRawText = isTrue(headers['neon-raw-text-output']);
  if (payload.queries === undefined) {
    return { statements: [toStatement(payload, isArrayMode)], begin: undefined, isRawText, headers: {} };
  }
  if (payload.queries === null) throw refused('"queries" is not an array');
  const statements = payload.queries.map((query) => toStatement(query, isArrayMode));
  return { statements, isRawText, ...parseTransaction(headers) };
}

/** Like `readSqlRequest`, but runs to completion without yielding to the event loop. Use it for a short body. */
export function parseSqlRequest(headers: IncomingHttpHeaders, body: Buffer): SqlRequest {
  return runAtOnce(readSqlRequest(headers, body));
}

class BodyReader {
  readonly #json: JsonReader;
  #parameterCount = 0;

  constructor(text: string) {
    this.#json = new JsonReader(text);
  }

  *read(): Sliced<Members> {
    try {
      if (this.#json.next() !== '{') throw refused('not a JSON object');
      const members = yield* this.#members();
      this.#json.next(); // Check for trailing text: reading another token throws if anything follows the JSON value.
      return members;
    } catch (error) {
      throw error instanceof SyntaxError ? refused(error.message) : error;
    }
  }

  *#members(): Sliced<Members> {
    const json = this.#json;
    const isBody = json.depth === 1;
    const members: Members = {};
    while (json.next() === 'key') {
      const name = json.text;
      const token = json.next();
      if (name === 'params' && token === '[') {
        members.params = yield* this.#parameters();
      } else if (name === 'queries' && token === '[' && isBody) {
        members.queries = yield* this.#queries();
      } else {
        if (name === 'query') members.query = token === 'string' ? json.text : null;
        else if (name === 'arrayMode') members.arrayMode = token === 'literal' && json.text === 'true';
        else if (name === 'params' || name === 'queries') members[name] = null;
        if (token === '{' || token === '[') yield* this.#skip();
      }
      if (json.endsSlice()) yield;
    }
    return members;
  }

  *#queries(): Sliced<Members[]> {
    const queries: Members[] = [];
    for (let token = this.#json.next(); token !== ']'; token = this.#json.next()) {
      if (token !== '{') throw refused('"query" is not a string');
      if (queries.length === STATEMENTS_MAX) {
        throw limitExceeded(`the batch has more than ${STATEMENTS_MAX} statements: ${SPLIT}`);
      }
      queries.push(yield* this.#members());
      if (this.#json.endsSlice()) yield;
    }
    return queries;
  }

  *#parameters(): Sliced<(string | null)[]> {
    const json = this.#json;
    const values: (string | null)[] = [];
    for (let token: Token = json.next(); token !== ']'; token = json.next()) {
      if (++this.#parameterCount > REQUEST_PARAMETERS_MAX) {
        throw limitExceeded(`the request has more than ${REQUEST_PARAMETERS_MAX} parameters: ${SPLIT}`);
      }
      if (token === '{' || token === '[') values.push(yield* readParameterText(json, token));
      else values.push(token === 'literal' && json.text === 'null' ? null : json.text);
      if (json.endsSlice()) yield;
    }
    return values;
  }

  /** Skips the rest of the object or array that has just begun. */
  *#skip(): Sliced<void> {
    const json = this.#json;
    for (const { depth } = json; json.depth >= depth; json.next()) if (json.endsSlice()) yield;
  }
}

function parseTransaction(headers: IncomingHttpHeaders): Pick<SqlRequest, 'begin' | 'headers'> {
  const inForce: Record<string, string> = {};
  let begin = 'BEGIN';
  const level = headers['neon-batch-isolation-level']?.toString();
  if (level !== undefined) {
    const words = ISOLATION_LEVELS.get(level);
    if (words === undefined) {
      const known = [...ISOLATION_LEVELS.keys()].join(', ');
      throw new StrataError(
        'bad-request',
        `invalid isolation level ${JSON.stringify(level)}: valid values are ${known}`,
      );
    }
    begin += ` ISOLATION LEVEL ${words}`;
    inForce['neon-batch-isolation-level'] = level;
  }
  for (const [name, words] of [
    ['neon-batch-read-only', ' READ ONLY'],
    ['neon-batch-deferrable', ' DEFERRABLE'],
  ] as const) {
    if (!isTrue(headers[name])) continue;
    begin += words;
    inForce[name] = 'true';
  }
  return { begin, headers: inForce };
}

function toStatement(members: Members, isArrayMode: boolean): Statement {
  const { query, params = [], arrayMode = isArrayMode } = members;
  if (typeof query !== 'string') throw refused('"query" is not a string');
  if (query.includes('\0')) throw refused('"query" contains a zero byte');
  if (params === null) throw refused('"params" is not an array');
  if (params.length > PARAMETERS_MAX)
    throw refused(`${params.length} parameters exceed the maximum of ${PARAMETERS_MAX}`);
  return { text: query, parameters: params, isArrayMode: arrayMode };
}

/** Decodes UTF-8, and strips a leading byte order mark. */
function decodeText(body: Buffer): string {
  try {
    return new TextDecoder('utf-8', { fatal: true }).decode(body);
  } catch {
    throw refused('not valid UTF-8');
  }
}

function isTrue(header: string | string[] | undefined): boolean {
  return header === 'true';
}

function refused(reason: string): StrataError {
  return new StrataError('bad-request', `invalid request body (${reason}): ${SHAPE}`);
}
