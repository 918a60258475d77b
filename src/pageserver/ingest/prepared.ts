/**
 * Stores the pg_twophase files of prepared transactions. Postgres writes them only at a checkpoint. Here each file
 * exists from the prepare record on, because a compute starts without the WAL that contains that record. (Postgres:
 * twophase.c.)
 */

import type { Lsn } from '../../postgres/lsn.ts';
import { twoPhaseKey } from '../key.ts';
import type { Key } from '../key.ts';
import type { TimelineWriter } from '../timeline/timeline-access.ts';
import { encodeImage, encodeTombstone } from '../value.ts';
import { fullXid } from './checkpoint-state.ts';

export class PreparedTransactions {
  readonly #writer: TimelineWriter;

  constructor(writer: TimelineWriter) {
    this.#writer = writer;
  }

  /** Stores a prepared transaction's file. `nextXid`, a full xid, determines the epoch of `xid`. */
  add(xid: number, file: Buffer, nextXid: number, lsn: Lsn): void {
    this.#writer.put(keyOf(xid, nextXid), lsn, encodeImage(file));
  }

  remove(xid: number, nextXid: number, lsn: Lsn): void {
    const key = keyOf(xid, nextXid);
    if (this.#writer.get(key) !== undefined) this.#writer.put(key, lsn, encodeTombstone());
  }
}

function keyOf(xid: number, nextXid: number): Key {
  const full = fullXid(xid, nextXid);
  return twoPhaseKey(Math.floor(full / 2 ** 32), full % 2 ** 32);
}
