/** The result of a scatter read whose client fetches a limited number of rows at a time. */
import { encodeMessage } from '../../postgres/wire.ts';
import type { Responses } from './responses.ts';

const PORTAL_SUSPENDED = encodeMessage('s');

export class HeldPortal {
  /** The DataRow messages that have not been sent. */
  #rows: Buffer;

  constructor(pieces: readonly Uint8Array[] = []) {
    this.#rows = Buffer.concat(pieces);
  }

  /**
   * Sends up to `limit` buffered rows to the client, or all of them if `limit` is 0. Like Postgres, it reports
   * PortalSuspended whenever it reaches the limit, even if no rows remain.
   */
  execute(limit: number, out: Responses): void {
    let [count, end] = [0, 0];
    for (; end < this.#rows.length && (limit <= 0 || count < limit); count++)
      end += 1 + this.#rows.readUInt32BE(end + 1);
    out.add(this.#rows.subarray(0, end));
    this.#rows = this.#rows.subarray(end);
    if (limit > 0 && count === limit) out.add(PORTAL_SUSPENDED);
    else out.completion = encodeMessage('C', `SELECT ${count}\0`);
  }
}
