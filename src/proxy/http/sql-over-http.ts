/**
 * Handles one `POST /sql`: reads the body, runs the statements in their own session, and sends the response in one
 * piece. The HTTP status precedes the rows, so nothing is sent until the last statement has succeeded.
 */
import type { IncomingMessage, ServerResponse } from 'node:http';
import { Socket } from 'node:net';
import { duplexPair } from 'node:stream';
import type { Allowances } from '../../base/concurrency/allowances.ts';
import { StrataError } from '../../base/errors.ts';
import { onceClosed } from '../../base/net/pipelining.ts';
import { encodeCancelRequest, PROTOCOL_3_0 } from '../../postgres/wire.ts';
import type { Pool } from '../pool/pool.ts';
import type { Arrival } from '../session/arrival.ts';
import { findTarget } from '../session/startup.ts';
import { arrivalAt, type NamedArrival } from './arrival.ts';
import { type ConnectionString, parseConnectionString } from './connection-string.ts';
import { runSliced, SLICE_LENGTH } from './slices.ts';
import { runSql, type SqlSession } from './sql-client.ts';
import { tooLarge } from './sql-error.ts';
import { parseSqlRequest, readSqlRequest, type SqlRequest } from './sql-request.ts';

export interface SqlService {
  readonly pool: Pool;
  /** The size limit for a request, and for a response. */
  readonly maxBytes: number;
  /** Limits the total size of the large request bodies that are in memory for each endpoint. */
  readonly uploads: Allowances;
}

/**
 * A request body longer than this is read only from a client that has logged in, and within its endpoint's memory limit
 * for requests.
 */
const SMALL_BODY_BYTES = 1024 * 1024;
/** A client that reads none of its response for this long is disconnected, which frees the response's memory. */
const UNREAD_RESPONSE_MS = 60_000;
const NO_STATEMENTS: SqlRequest = { statements: [], begin: undefined, isRawText: false, headers: {} };

/**
 * Serves one `POST /sql`. On failure, throws a SqlError or StrataError before any part of the response has been sent.
 */
export async function answerSql(
  request: IncomingMessage,
  response: ServerResponse,
  arrival: Arrival,
  service: SqlService,
): Promise<void> {
  const { pool, maxBytes, uploads } = service;
  const target = parseConnectionString(request.headers['neon-connection-string']?.toString());
  const gone = new AbortController();
  const leave = (): void => gone.abort(new StrataError('unavailable', 'the client disconnected'));
  // Detect a disconnect on the socket, not on the response object. With HTTP pipelining, a response emits no events
  // until the earlier responses have finished.
  const stopWatching = onceClosed(request.socket, leave);
  response.once('close', stopWatching);
  const open = (): OpenedSession => openSession(target, arrivalAt(target.host, arrival), pool);
  const body = await readBody(request, maxBytes, async () => {
    const session = open();
    await runSql(session, NO_STATEMENTS, maxBytes, gone.signal);
    const length = Number(request.headers['content-length'] ?? maxBytes);
    if (response.closed) return;
    response.once('close', leave);
    await uploads.take((await session.endpointId)!, length, gone.signal);
  });
  const sqlRequest =
    body.length <= SLICE_LENGTH
      ? parseSqlRequest(request.headers, body)
      : await runSliced(readSqlRequest(request.headers, body), gone.signal);
  const json = await runSql(open(), sqlRequest, maxBytes, gone.signal);
  if (json.length > SMALL_BODY_BYTES && request.socket instanceof Socket) response.setTimeout(UNREAD_RESPONSE_MS);
  response.writeHead(200, {
    ...sqlRequest.headers,
    'content-type': 'application/json',
    'content-length': String(json.length),
  });
  response.end(json);
}

interface OpenedSession extends SqlSession {
  /** Resolves to the ID of the session's endpoint, or to undefined if the session was rejected. */
  readonly endpointId: Promise<string | undefined>;
}

function openSession(target: ConnectionString, arrival: NamedArrival, pool: Pool): OpenedSession {
  const { endpointId, at, user, holder, database, parameters } = findTarget(target.parameters, arrival.serverName);
  const { serverAddress, clientAddress } = arrival;
  const [stream, served] = duplexPair();
  // When the HTTP side closes its end of the in-memory stream pair, close the pool's end too, as with a real socket
  // pair.
  stream.once('close', () => served.destroy());
  const attached = pool.attach(served, {
    request: { endpointId, at, user, database, serverAddress, clientAddress },
    holder,
    parameters,
    protocol: PROTOCOL_3_0,
    proof: { kind: 'password', password: target.password },
  });
  const cancel = (key: Buffer): void => {
    void pool.cancel(encodeCancelRequest(key.readUInt32BE(0), key.subarray(4)));
  };
  return { stream, cancel, endpointId: attached };
}

/**
 * Reads the request body. If it exceeds SMALL_BODY_BYTES, calls `admitLarge` once, and continues when that resolves.
 */
async function readBody(request: IncomingMessage, maxBytes: number, admitLarge: () => Promise<void>): Promise<Buffer> {
  const chunks: Buffer[] = [];
  let length = 0;
  return new Promise((resolve, reject) => {
    const fail = (error: Error): void => {
      request.off('data', keep);
      chunks.length = length = 0;
      reject(error);
    };
    const keep = (chunk: Buffer): void => {
      const wasSmall = length <= SMALL_BODY_BYTES;
      length += chunk.length;
      if (length > maxBytes) return fail(tooLarge('request', maxBytes));
      chunks.push(chunk);
      if (!wasSmall || length <= SMALL_BODY_BYTES) return;
      request.pause();
      admitLarge().then(() => request.resume(), fail);
    };
    request.on('data', keep);
    request.once('end', () => resolve(chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks, length)));
    request.once('close', () => {
      if (!request.complete) reject(new StrataError('unavailable', 'the client disconnected'));
    });
  });
}
