/** Joins the results of several shards into one, and hands it to a client that fetches it in parts. */
import { cstring, encodeMessage } from '../../../postgres/wire.ts';
import type { MessageSplitter } from '../../pool/message-splitter.ts';
import { FROM_SERVER } from '../../pool/messages.ts';
import type { Link, Sink } from '../link.ts';
import { closePortals, fetch, type HeldRows } from '../own-statements.ts';
import type { Responses } from '../responses.ts';

/** The rest of a statement's result, for the client's further Execute messages. */
export interface ResultPortal {
  /** Sends up to `limit` rows, or all if `limit` is 0. */
  execute(limit: number, out: Responses): Promise<void> | void;
  /** Releases what the portal has on the shards. */
  close?(): Promise<void>;
}

const PORTAL_SUSPENDED = encodeMessage('s');
const COPY_DONE = encodeMessage('c');

/** Receives the responses of one shard after another. */
export class Result implements Sink {
  rowCount = 0;
  /** The command tag, without the row count if it has one. */
  tag = 'SELECT ';
  /** True if the last Execute has stopped at its row limit. */
  isSuspended = false;
  /** A message to send before the first row, or at the end if there are no rows. */
  head: Buffer | undefined;
  readonly #out: Responses;
  readonly #held: HeldRows | undefined;
  readonly #hasHeader: boolean;
  #isCopying = false;
  /**
   * Every shard sends a COPY header line, but the client must get only the first. This is the number of bytes of a
   * duplicate header that remain to be dropped. Undefined while the duplicate is expected but has not begun to arrive.
   */
  #skippedBytes: number | undefined = 0;

  /** If `held` is given, the rows go there instead of to the client. */
  constructor(out: Responses, held?: HeldRows, hasHeader = false) {
    this.#out = out;
    this.#held = held;
    this.#hasHeader = hasHeader;
  }

  receive(message: MessageSplitter): void {
    const { type, bytes } = message;
    if (type === FROM_SERVER.dataRow) {
      if (this.#held !== undefined) return this.#held.receive(message);
      this.begin();
      this.#out.add(bytes);
    } else if (type === FROM_SERVER.commandComplete) {
      this.tag = bytes.toString('latin1', 5, bytes.length - 1).replace(/\d+$/, '');
      this.rowCount += rowCountOf(bytes) || 0;
    } else if (type === FROM_SERVER.portalSuspended) {
      this.isSuspended = true;
    } else if (type === FROM_SERVER.copyOut) {
      if (!this.#isCopying) this.#out.add(bytes);
      else if (this.#hasHeader) this.#skippedBytes = undefined;
      this.#isCopying = true;
    } else if (type === FROM_SERVER.copyData) {
      const skipped = this.#skippedBytes ?? bytes.readUInt32BE(1) + 1;
      this.#skippedBytes = Math.max(0, skipped - bytes.length);
      if (skipped < bytes.length) this.#out.add(bytes.subarray(skipped));
    } else if (type !== FROM_SERVER.copyDone) {
      this.#out.add(bytes);
    }
  }

  flush(link: Link): void {
    this.#out.flush(link);
  }

  begin(): void {
    if (this.head !== undefined) this.#out.add(this.head);
    this.head = undefined;
  }

  end(): void {
    this.begin();
    if (this.#isCopying) this.#out.add(COPY_DONE);
    this.#out.completion = completion(this.tag, this.rowCount);
  }
}

/** A result whose rows are in the router. */
export class HeldPortal implements ResultPortal {
  /** The DataRow messages that have not been sent. */
  #rows: Buffer;
  readonly #tag: string;

  constructor(tag: string, rows: Buffer = Buffer.alloc(0)) {
    this.#tag = tag;
    this.#rows = rows;
  }

  /** Like Postgres, it reports PortalSuspended whenever it reaches the limit, even if no rows remain. */
  execute(limit: number, out: Responses): void {
    let [count, end] = [0, 0];
    for (; end < this.#rows.length && (limit <= 0 || count < limit); count++)
      end += 1 + this.#rows.readUInt32BE(end + 1);
    if (end > 0) out.add(this.#rows.subarray(0, end));
    this.#rows = this.#rows.subarray(end);
    if (limit > 0 && count === limit) out.add(PORTAL_SUSPENDED);
    else out.completion = completion(this.#tag, count);
  }
}

/** A result whose rows are in a portal on each shard. */
export class ShardPortals implements ResultPortal {
  readonly #name: string;
  /** The shards whose portal is still open. */
  readonly #links: Link[];
  readonly #onClose: () => Promise<void>;

  constructor(name: string, links: readonly Link[], onClose: () => Promise<void>) {
    this.#name = name;
    this.#links = [...links];
    this.#onClose = onClose;
  }

  async execute(limit: number, out: Responses): Promise<void> {
    const result = new Result(out);
    for (let [link] = this.#links; link !== undefined; [link] = this.#links) {
      await fetch(link, this.#name, limit > 0 ? limit - result.rowCount : 0, result);
      if (result.isSuspended) return out.add(PORTAL_SUSPENDED);
      await closePortals(this.#links.shift()!, [this.#name]);
    }
    await this.close();
    result.end();
  }

  async close(): Promise<void> {
    for (const link of this.#links.splice(0)) await closePortals(link, [this.#name]);
    await this.#onClose();
  }
}

export function rowCountOf(commandComplete: Buffer): number {
  return Number(commandComplete.toString('latin1', commandComplete.lastIndexOf(' ') + 1, commandComplete.length - 1));
}

function completion(tag: string, rowCount: number): Buffer {
  return encodeMessage('C', cstring(tag.endsWith(' ') ? tag + rowCount : tag));
}
