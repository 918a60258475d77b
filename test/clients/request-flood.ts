/** Sends many API requests quickly, by pipelining them on one connection. */
import assert from 'node:assert/strict';
import type { Socket } from 'node:net';
import { isSlowRun } from '../extent.ts';

/** The number of rejected requests that the audit log's tests send. */
export const FLOOD_SIZE = isSlowRun ? 200_000 : 1_000;
const BATCH_SIZE = 200;

/** Sends `FLOOD_SIZE` requests for different missing projects, with the keys in turn. Asserts that all are rejected. */
export async function floodWithRejections(socket: Socket, keys: readonly string[]): Promise<void> {
  const chunks = socket.setEncoding('latin1')[Symbol.asyncIterator]() as AsyncIterator<string, undefined>;
  const request = (n: number) =>
    `DELETE /api/v2/projects/missing-${n} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer ${keys[n % keys.length]}\r\n\r\n`;
  try {
    for (let first = 0; first < FLOOD_SIZE; first += BATCH_SIZE) {
      socket.write(Array.from({ length: BATCH_SIZE }, (_, n) => request(first + n)).join(''));
      let responses = '';
      while ((responses.match(/HTTP\/1\.1 \d{3}/g)?.length ?? 0) < BATCH_SIZE) {
        const { value } = await chunks.next();
        assert(value !== undefined, 'the server keeps the connection open');
        responses += value;
      }
      assert.equal(responses.match(/HTTP\/1\.1 40[134]/g)?.length, BATCH_SIZE, responses.slice(0, 1000));
    }
  } finally {
    socket.destroy();
  }
}
