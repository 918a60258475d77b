/**
 * The pool's prepared statements. Each client has its own statement names. Clients that send the same text and
 * parameter types under the same settings share one statement, which has the same name on every server connection.
 */
import { randomBytes } from 'node:crypto';
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import type { Description } from './protocol/description.ts';
import { type StatementTraits, traitsOf } from './statement-traits.ts';

/** The process IDs that the pool gives its clients start here, above any real PID. */
export const FIRST_PROCESS_ID = 0x40000000;
/**
 * The pool's replacement for a prepared `SELECT pg_cancel_backend($1)`. Pooled clients have made-up process IDs, which
 * Postgres does not know, so the pool cancels their queries itself (pool-commands.ts). This statement therefore calls
 * Postgres' function only for a real process ID.
 */
export const CANCEL_BOUND =
  `SELECT CASE WHEN $1::int<${FIRST_PROCESS_ID} ` +
  `THEN pg_catalog.pg_cancel_backend($1) ELSE true END AS pg_cancel_backend`;

/**
 * The prefix of statement names on server connections. It is random, so that a client's EXECUTE, DEALLOCATE and PREPARE
 * do not collide with them.
 */
export const NAME_PREFIX = `strata_${randomBytes(6).toString('hex')}_`;

const SHARED_MAX = 5_000;
const SHARED_BYTES_MAX = 16 * 1024 * 1024;
/** A prepared statement whose text and settings together exceed this size is not shared between clients. */
const KEY_BYTES_MAX = 256 * 1024;
/**
 * Matches FETCH and EXECUTE, whose result columns are not fixed when they are prepared. The columns come from a cursor
 * or another statement, and Postgres lets them change.
 */
const BORROWS_RESULT = /^(?:\s|--[^\n]*\n|\/\*(?:[^*]|\*(?!\/))*\*\/)*(?:fetch|execute)\b/i;
const KEYWORD_WITHIN_BYTES = 1024;
let count = 0;
let moment = 0;

/**
 * Returns the next value of a logical clock. The pool uses it to tell whether a statement was parsed on one server
 * connection before or after it was described on another.
 */
export function nextMoment(): number {
  return ++moment;
}

export class Statement {
  /** The statement's name on server connections. Clients see it only in Postgres' error messages. */
  readonly name = `${NAME_PREFIX}${++count}`;
  /** The part of a Parse message after the name: the text, a zero byte, and the parameter types. */
  readonly definition: Buffer;
  /** True if this is the pool's replacement for a prepared `SELECT pg_cancel_backend($1)` (pool-commands.ts). */
  readonly cancelsClient: boolean;
  readonly traits: StatementTraits;

  /**
   * The session settings under which Postgres parses this statement. Undefined if the statement is not shared between
   * clients.
   */
  readonly settings: string | undefined;

  constructor(definition: Buffer, settings?: string) {
    this.definition = definition;
    this.settings = settings;
    const textEnd = definition.indexOf(0);
    this.cancelsClient = definition.toString('utf8', 0, Math.min(textEnd, CANCEL_BOUND.length + 1)) === CANCEL_BOUND;
    this.traits = traitsOf(definition, 0, textEnd);
  }

  get hasFixedResult(): boolean {
    return !BORROWS_RESULT.test(this.definition.toString('latin1', 0, KEYWORD_WITHIN_BYTES));
  }
}

/** A statement as one client has prepared it. */
export class Prepared {
  statement: Statement;
  readonly isNamed: boolean;
  /** The time of the Parse, for pg_prepared_statements, which lists only named statements. */
  readonly preparedAtMs: number;
  /**
   * The statement's parameter types and result columns as of the client's Parse. Undefined until Postgres has sent
   * them.
   */
  description: Description | undefined;
  /**
   * The logical time (`nextMoment`) at which Postgres described this statement. It is used to detect outdated copies on
   * server connections: a copy that was parsed earlier may be based on an older schema.
   */
  describedAt = Infinity;
  /** True while one of the pool's own Describe messages is in progress. */
  isDescribing = false;

  constructor(statement: Statement, isNamed: boolean) {
    this.statement = statement;
    this.isNamed = isNamed;
    this.preparedAtMs = isNamed ? Date.now() : 0;
  }

  /**
   * Records the statement's parameter types and result columns. `isShareable` is false if Postgres parsed the statement
   * under unexpected session settings. The client then cannot use other clients' copies of the statement until it has
   * been parsed again.
   */
  noteDescription(description: Description, isShareable: boolean): void {
    this.isDescribing = false;
    const isNew = this.description === undefined || !this.statement.hasFixedResult;
    if (isNew) this.description = description;
    if (!isShareable) this.describedAt = Infinity;
    else if (isNew || this.describedAt === Infinity) this.describedAt = nextMoment();
  }

  /**
   * Encodes the Parse message that prepares this statement on a server connection. If Postgres has already inferred the
   * parameter types, the message declares those types, so that they do not change.
   */
  encodeParse(): Buffer {
    const { definition, name } = this.statement;
    const named = cstring(this.isNamed ? name : '');
    if (this.description === undefined) return encodeMessage('P', named, definition);
    const text = definition.subarray(0, definition.indexOf(0) + 1);
    return encodeMessage('P', named, text, Buffer.from(this.description.parameterTypes, 'latin1'));
  }
}

export class SharedStatements {
  readonly #byContent = new Map<string, Statement>();
  #keyBytes = 0;

  /**
   * Returns the shared prepared statement for this definition and these session settings, and creates it if necessary.
   * The settings are part of the key, because they can change the meaning of the text.
   */
  find(definition: Buffer, settings: string): Statement {
    if (settings.length + definition.length > KEY_BYTES_MAX) return new Statement(Buffer.from(definition), settings);
    const key = `${settings}\0${definition.toString('latin1')}`;
    const found = this.#byContent.get(key);
    if (found !== undefined) return found;
    this.#keyBytes += key.length;
    for (const oldest of this.#byContent.keys()) {
      if (this.#byContent.size < SHARED_MAX && this.#keyBytes <= SHARED_BYTES_MAX) break;
      this.#byContent.delete(oldest);
      this.#keyBytes -= oldest.length;
    }
    const statement = new Statement(Buffer.from(definition), settings);
    this.#byContent.set(key, statement);
    return statement;
  }
}
