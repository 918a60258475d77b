/**
 * Translates OIDs between a shard and the home shard. A type or table that was created after a split has a different
 * OID on each shard. Clients read the home shard's catalogs, so protocol messages must use the home shard's OIDs.
 */
import type { MessageSplitter } from '../pool/message-splitter.ts';
import { FROM_SERVER } from '../pool/messages.ts';
import type { OidTranslation } from '../pool/server-connection.ts';

const COUNT_AT = 5;
const TYPE_AFTER_TABLE = 6;
const COLUMN_BYTES = 18;

/** Returns the translation between a shard's OIDs and the home shard's, or undefined if no OID differs. */
export function oidTranslation(pairs: readonly (readonly [own: number, home: number])[]): OidTranslation | undefined {
  if (pairs.length === 0) return undefined;
  const toHome = new Map(pairs);
  const toOwn = new Map(pairs.map(([own, home]) => [home, own]));
  return {
    incoming: ({ type, chunk, from, to }: MessageSplitter) => {
      if (type === FROM_SERVER.parameterDescription) return replaceAll(toHome, chunk, from + COUNT_AT + 2, to);
      for (let at = from + COUNT_AT + 2; at < to; at += COLUMN_BYTES) {
        at = chunk.indexOf(0, at) + 1;
        replace(toHome, chunk, at);
        replace(toHome, chunk, at + TYPE_AFTER_TABLE);
      }
    },
    outgoing: (parse) => {
      const copy = Buffer.from(parse);
      replaceAll(toOwn, copy, copy.indexOf(0, copy.indexOf(0, COUNT_AT) + 1) + 3, copy.length);
      return copy;
    },
  };
}

function replaceAll(oids: ReadonlyMap<number, number>, bytes: Buffer, from: number, to: number): void {
  for (let at = from; at + 4 <= to; at += 4) replace(oids, bytes, at);
}

function replace(oids: ReadonlyMap<number, number>, bytes: Buffer, at: number): void {
  const other = oids.get(bytes.readUInt32BE(at));
  if (other !== undefined) bytes.writeUInt32BE(other, at);
}
