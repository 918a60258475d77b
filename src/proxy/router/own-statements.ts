/**
 * Runs statements that the router itself issues in a client's session. They use a named statement and portal, so that
 * the client's unnamed statement and portal are not replaced.
 */
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import { Rejection } from '../../sharding/rejection.ts';
import type { MessageSplitter } from '../pool/message-splitter.ts';
import { encodeClose, encodeDescribe, FROM_SERVER } from '../pool/messages.ts';
import { decodeRows } from '../pool/protocol/data-rows.ts';
import type { Description } from '../pool/protocol/description.ts';
import { encodeForShim, REPORT } from '../pool/session/channel.ts';
import { NAME_PREFIX } from '../pool/statements.ts';
import type { Link, Sink } from './link.ts';
import type { Parameters } from './parameters.ts';
import type { Sharing } from './session/shared-state.ts';

export interface OwnStatement {
  /** The statement, encoded like the end of a Parse message: the SQL text, a zero byte and the parameter types. */
  readonly definition: Buffer;
  readonly parameters?: Parameters | undefined;
  /**
   * If true, the shim permits this statement to call `strata_shards.call`, or to commit or roll back a prepared
   * transaction.
   */
  readonly isPrivileged?: boolean;
  /** A private message that the shim gets before the statement is bound. */
  readonly shimMessage?: Buffer;
  /** Which of its changes to the session the other shards get. The default is all, unless it is privileged. */
  readonly sharing?: Sharing;
  /** The message with the settings that the shard must have after the statement. */
  readonly settings?: Buffer | undefined;
}

const NAME = `${NAME_PREFIX}router`;
const CLOSE_STATEMENT = encodeClose(NAME);
const CLOSE_PORTAL = encodeClosePortal(NAME);
const OWN = { isOwn: true };
const PRIVILEGED = encodeForShim(REPORT.privileged);
const NO_TYPES = Buffer.alloc(2);
const ALL_BINARY = Buffer.from([0, 1, 0, 1]);
export const ALL_TEXT = Buffer.alloc(2);
const NO_PARAMETERS: Parameters = { encoded: Buffer.alloc(4), resultFormats: ALL_TEXT };
const CALL = ownStatement('SELECT strata_shards.call($1)').definition;
const FIRST_VALUE_AT = 11;
/** The limit on all results that the router buffers for one client statement. */
export const HELD_BYTES_MAX = 64 * 1024 * 1024;

/**
 * Builds a statement for the router itself to run on a shard. `types` gives its parameter types, encoded like the
 * payload of a ParameterDescription message.
 */
export function ownStatement(text: string | Uint8Array, types: Buffer = NO_TYPES): OwnStatement {
  return { definition: Buffer.concat([typeof text === 'string' ? Buffer.from(text) : text, Buffer.alloc(1), types]) };
}

/**
 * Runs a statement that the router itself has issued on a shard. `sink` gets only the responses to its Execute message,
 * such as the result rows. Throws ShardError if Postgres reports an error.
 */
export async function run(link: Link, statement: OwnStatement, sink?: Sink): Promise<void> {
  const server = link.begin(sink, statement.sharing ?? (statement.isPrivileged === true ? 'triggers' : 'all'));
  server.send(CLOSE_PORTAL, OWN);
  sendBind(link, NAME, statement);
  if (statement.isPrivileged === true) server.sendData(PRIVILEGED);
  sendExecute(link, NAME, 0);
  server.send(CLOSE_PORTAL, OWN);
  if (statement.settings !== undefined) server.sendData(statement.settings);
  server.sendSync();
  await link.finish();
}

/**
 * Fetches up to `limit` rows of a portal, all if that is 0, or none if it is undefined. If `statement` is given, it
 * first creates the portal, which lasts until `closePortals` or the end of the transaction.
 */
export async function fetch(
  link: Link,
  portal: string,
  limit: number | undefined,
  sink: Sink,
  statement?: OwnStatement,
): Promise<void> {
  const server = link.begin(sink);
  if (statement !== undefined) sendBind(link, portal, statement);
  if (limit !== undefined) sendExecute(link, portal, limit);
  server.sendSync();
  await link.finish();
}

/** Closes portals or cursors, if they exist. */
export async function closePortals(link: Link, names: readonly string[]): Promise<void> {
  const server = link.begin();
  for (const name of names) server.send(encodeClosePortal(name), OWN);
  server.sendSync();
  await link.finish();
}

/** Returns the rows of a query as text. */
export async function selectRows(link: Link, statement: OwnStatement | string): Promise<(string | null)[][]> {
  const rows = new HeldRows();
  await run(link, typeof statement === 'string' ? ownStatement(statement) : statement, rows);
  return decodeRows(rows.messages);
}

/** Returns the one JSON value of a query. It is transferred in UTF-8, whatever the client's encoding. */
export async function selectJson<Result>(link: Link, sql: string): Promise<Result> {
  const statement = ownStatement(`SELECT pg_catalog.convert_to((${sql})::pg_catalog.text, 'UTF8')`);
  const [row] = await selectRows(link, { ...statement, parameters: { ...NO_PARAMETERS, resultFormats: ALL_BINARY } });
  return JSON.parse(row![0]!) as Result;
}

export async function describe(link: Link, { definition }: OwnStatement): Promise<Description> {
  let description: Description | undefined;
  const server = link.begin();
  server.send(CLOSE_STATEMENT, { isOwn: true });
  server.send(encodeMessage('P', cstring(NAME), definition), { isOwn: true });
  server.send(encodeDescribe(NAME), { isOwn: true, described: (found) => (description = found) });
  server.sendSync();
  await link.finish();
  return description!;
}

/**
 * Runs a maintenance action on a shard, through the SQL function `strata_shards.call`
 * (sharding/database/global-transactions.sql).
 */
export async function call<Result>(link: Link, action: string, argument: object = {}): Promise<Result> {
  return JSON.parse(
    (await callWithJson(link, Buffer.from(JSON.stringify({ action, ...argument })))).toString(),
  ) as Result;
}

/**
 * Runs the SQL function `strata_shards.call` on a shard, with the request and the result as unparsed JSON. Use it when
 * they are too large to be parsed on the event loop.
 */
export async function callWithJson(link: Link, request: Buffer): Promise<Buffer> {
  const head = Buffer.from([...ALL_BINARY, 0, 1, 0, 0, 0, 0]);
  head.writeUInt32BE(request.length, 6);
  const parameters = { encoded: Buffer.concat([head, request]), resultFormats: ALL_BINARY };
  const rows = new HeldRows();
  await run(link, { definition: CALL, parameters, isPrivileged: true }, rows);
  return rows.messages.subarray(FIRST_VALUE_AT);
}

/**
 * Runs `work` concurrently on each of the given shard connections. If one call fails, its error is thrown only after
 * all calls have finished, so that no connection is still busy.
 */
export async function onEach<Item, Result>(
  links: readonly Item[],
  work: (link: Item) => Promise<Result>,
): Promise<Result[]> {
  const outcomes = await Promise.allSettled(links.map(work));
  return outcomes.map((outcome) => {
    if (outcome.status === 'rejected') throw outcome.reason;
    return outcome.value;
  });
}

/**
 * Buffers the rows of one response from a shard. Instances that are given the same `budget` object share one memory
 * limit.
 */
export class HeldRows implements Sink {
  #buffer = Buffer.alloc(0);
  #length = 0;
  readonly #budget: { bytes: number };

  constructor(budget = { bytes: 0 }) {
    this.#budget = budget;
  }

  receive({ type, bytes }: MessageSplitter): void {
    if (type !== FROM_SERVER.dataRow || (this.#budget.bytes += bytes.length) > HELD_BYTES_MAX) return;
    const length = this.#length + bytes.length;
    if (length > this.#buffer.length) {
      const larger = Buffer.allocUnsafe(Math.min(2 * length, HELD_BYTES_MAX));
      this.#buffer.copy(larger, 0, 0, this.#length);
      this.#buffer = larger;
    }
    this.#buffer.set(bytes, this.#length);
    this.#length = length;
  }

  /** False if rows were dropped because of the memory limit. */
  get isComplete(): boolean {
    return this.#budget.bytes <= HELD_BYTES_MAX;
  }

  /**
   * The collected DataRow messages, as copies that share no memory with the socket's buffers. Throws a Rejection if
   * they exceed the memory limit.
   */
  get messages(): Buffer {
    if (this.isComplete) return this.#buffer.subarray(0, this.#length);
    throw new Rejection('ST-S012', `the router would have to hold more than ${HELD_BYTES_MAX / 2 ** 20} MiB of rows`);
  }
}

function sendBind(link: Link, portal: string, { definition, parameters, shimMessage }: OwnStatement): void {
  const { encoded, resultFormats } = parameters ?? NO_PARAMETERS;
  const server = link.server!;
  const bind = encodeMessage('B', cstring(portal), cstring(NAME), encoded, resultFormats);
  server.send(CLOSE_STATEMENT, OWN);
  server.send(encodeMessage('P', cstring(NAME), definition), OWN);
  if (shimMessage !== undefined) server.sendData(shimMessage);
  server.send(bind, OWN);
  link.binaryResults?.sent(server, bind);
}

function sendExecute(link: Link, portal: string, limit: number): void {
  const rowLimit = Buffer.alloc(4);
  rowLimit.writeUInt32BE(limit);
  const execute = encodeMessage('E', cstring(portal), rowLimit);
  link.server!.send(execute);
  link.binaryResults?.sent(link.server!, execute);
}

function encodeClosePortal(name: string): Buffer {
  return encodeMessage('C', 'P', cstring(name));
}
