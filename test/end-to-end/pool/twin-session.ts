/**
 * A test client that sends every message twice and compares the responses. One copy goes through the pool to the
 * database `alice`. The other goes directly to the database `oracle`, which gives the expected results.
 */
import assert from 'node:assert/strict';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { decodeErrorResponse, type WireMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { close, FLUSH, query } from './client-messages.ts';
import type { PooledPostgres } from './pooled-postgres.ts';
import { readable } from './random-pipelines.ts';

/** Sets `lock_timeout`, because the clients take turns and a statement that waits for a lock would wait forever. */
const PARAMETERS = { user: 'alice', lock_timeout: '10ms' };

/** Timeout for the expected responses. After it, the comparison shows which are missing. */
const STUCK_MS = 60_000;

export class TwinSession {
  readonly direct: RawSession;
  readonly pooled: RawSession;
  /** The transaction status of the last ReadyForQuery. */
  status = 'I';

  private constructor(direct: RawSession, pooled: RawSession) {
    this.direct = direct;
    this.pooled = pooled;
    pooled.socket.setNoDelay();
  }

  static async connect({ postgres, port }: PooledPostgres): Promise<TwinSession> {
    const password = 'secret';
    const direct = { ...PARAMETERS, database: 'oracle' };
    const pooled = { ...PARAMETERS, database: 'alice', options: 'endpoint=ep-test-pooler' };
    return new TwinSession(
      await RawSession.connect({ host: postgres.socketDir, port: 5432, password, parameters: direct }),
      await RawSession.connect({ host: '127.0.0.1', port, password, parameters: pooled }),
    );
  }

  static async connectTo(directUrl: string, pooledUrl: string): Promise<TwinSession> {
    return new TwinSession(await RawSession.connectTo(directUrl), await RawSession.connectTo(pooledUrl));
  }

  query(text: string): Promise<string[]> {
    return this.run([query(text)]);
  }

  /**
   * Sends the messages on the direct and the pooled connection, asserts that the responses are the same, and returns
   * them. The pool gets the bytes in two parts, divided at `cutAt`. The messages must finish every COPY, and a Sync
   * must follow any extended-query message that fails.
   */
  async run(messages: readonly Buffer[], cutAt = 0): Promise<string[]> {
    const bytes = Buffer.concat(messages);
    const expected = await this.#askPostgres(bytes, messages);
    this.pooled.send(bytes.subarray(0, cutAt));
    if (cutAt > 0) for (let turn = 0; turn < 3; turn++) await nextTurn();
    this.pooled.send(bytes.subarray(cutAt));
    const actual: WireMessage[] = [];
    const timer = setTimeout(() => this.pooled.close(), STUCK_MS).unref();
    for (const { type } of expected.filter(({ type }) => type !== 'S')) {
      let message = await this.pooled.next();
      for (; message?.type === 'S'; message = await this.pooled.next()) actual.push(message);
      if (message !== undefined) actual.push(message);
      // Stop at the first unexpected message type, because the remaining expected messages might never arrive.
      if (message?.type !== type) break;
    }
    clearTimeout(timer);
    assert.deepEqual(comparable(actual), comparable(expected));
    this.status = expected.findLast(({ type }) => type === 'Z')?.payload.toString() ?? this.status;
    return comparable(expected);
  }

  close(): void {
    this.direct.close();
    this.pooled.close();
  }

  /**
   * Sends the bytes on the direct connection, and returns Postgres' responses. Their number is not known in advance, so
   * extra Close messages follow, whose CloseComplete responses mark the end.
   */
  async #askPostgres(bytes: Buffer, messages: readonly Buffer[]): Promise<WireMessage[]> {
    const markCount = messages.filter((message) => message.toString('latin1', 0, 1) === 'C').length + 1;
    this.direct.send(Buffer.concat([bytes, ...Array<Buffer>(markCount).fill(close('mark')), FLUSH]));
    const responses: WireMessage[] = [];
    for (let run = 0; run < markCount;) {
      const message = await this.direct.next();
      if (message === undefined) return responses;
      responses.push(message);
      run = message.type === '3' ? run + 1 : 0;
    }
    return responses.slice(0, -markCount);
  }
}

/**
 * Normalizes responses for comparison. Postgres sends changed settings in no defined order, so they are sorted and
 * moved to the end.
 */
function comparable(messages: readonly WireMessage[]): string[] {
  const texts = messages.map((message) => {
    if (message.type !== 'E') return readable(message);
    const { code, message: text } = decodeErrorResponse(message.payload);
    return `E ${code} ${text}`;
  });
  const isSetting = (text: string): boolean => text.startsWith('S ');
  return [...texts.filter((text) => !isSetting(text)), ...texts.filter(isSetting).sort()];
}
