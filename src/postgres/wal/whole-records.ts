/**
 * Filters WAL from a source that may be corrupt, such as a local disk or another process's disk. Only complete records
 * with a valid CRC and prev-link (reader.ts) are passed on, byte for byte. This keeps silent corruption of one copy
 * from spreading to others.
 *
 * Invariant: the output so far is exactly the WAL from the start to `endLsn`, and `endLsn` is the end of a record.
 */
import type { Lsn } from '../lsn.ts';
import type { PgVersion } from '../version.ts';
import { WalError } from './error.ts';
import { WalReader, type WalReaderOptions } from './reader.ts';
import type { WalRecord } from './record.ts';

export interface WholeRecordsOptions extends WalReaderOptions {
  /** Called for each WAL record that passes verification. */
  readonly onRecord?: (record: WalRecord) => void;
}

export class WholeRecords {
  readonly #reader: WalReader;
  readonly #onRecord: ((record: WalRecord) => void) | undefined;
  /** The buffered bytes of an incomplete record. */
  #waiting: Buffer[] = [];
  #lsn: Lsn;
  #damage: WalError | undefined;

  /** `startLsn` is where the WAL stream begins. It must be the end of a WAL record. */
  constructor(startLsn: Lsn, version: PgVersion, options: WholeRecordsOptions = {}) {
    this.#reader = new WalReader(startLsn, version, options);
    this.#onRecord = options.onRecord;
    this.#lsn = startLsn;
  }

  get endLsn(): Lsn {
    return this.#lsn;
  }

  /** The start LSN of the last WAL record that passed verification. */
  get lastRecordStart(): Lsn | undefined {
    return this.#reader.lastRecordStart;
  }

  /** The error found in the WAL after `endLsn`, if any. After an error, no more WAL is returned. */
  get damage(): WalError | undefined {
    return this.#damage;
  }

  /** Consumes the next bytes of the stream, and returns the bytes of all records that are now complete. */
  push(bytes: Buffer): Buffer[] {
    if (this.#damage !== undefined) return [];
    this.#read(bytes);
    const whole: Buffer[] = [];
    this.#waiting.push(bytes);
    while (this.#lsn < this.#reader.position) {
      const next = this.#waiting.shift()!;
      const part = next.subarray(0, this.#reader.position - this.#lsn);
      if (part.length < next.length) this.#waiting.unshift(next.subarray(part.length));
      this.#lsn += part.length;
      if (part.length > 0) whole.push(part);
    }
    return whole;
  }

  #read(bytes: Buffer): void {
    const reader = this.#reader;
    try {
      reader.push(reader.pushLsn, bytes);
      if (this.#onRecord === undefined) reader.skipAll();
      else for (let record = reader.next(); record !== undefined; record = reader.next()) this.#onRecord(record);
    } catch (error) {
      if (!(error instanceof WalError)) throw error;
      this.#damage = error;
    }
  }
}
