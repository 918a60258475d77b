/**
 * The flush mark records how far a timeline's WAL was recently durable. It is a small record, overwritten in place a
 * few times per second while WAL arrives.
 *
 * At startup, the safekeeper finds the end of the WAL by scanning for the first incomplete record. A write torn by a
 * crash looks like that, and was never acknowledged. But corruption of acknowledged WAL looks the same. By voting with
 * such a log, the safekeeper could elect a leader that lacks acknowledged WAL. A log that ends before the mark
 * therefore does not vote until its leader has refilled it to the mark (`votesFrom` in consensus/acceptor.ts).
 *
 * The file has two slots, at offsets 0 and 512. They are written alternately, so a torn write leaves the other slot
 * intact. The slot with the higher number is current.
 *
 *   offset  size  field
 *        0     8  magic "STRATAFM"
 *        8     4  number, u32 little-endian
 *       12     8  end of the log, u64
 *       20     8  last term of the log at that position, u64
 *       28     4  CRC32C of bytes 0 to 28, u32
 *
 * Invariant: the mark is lowered before any legitimate truncation of the log.
 */
import { constants } from 'node:fs';
import { type FileHandle, open, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { crc32c } from '../base/crc32c.ts';
import type { LogPosition } from '../consensus/term-history.ts';
import { readLsn, writeLsn } from '../postgres/lsn.ts';

export const FLUSH_MARK_NAME = 'flushed';

const MAGIC = Buffer.from('STRATAFM');
const SLOT_BYTES = 512;
const RECORD_BYTES = 32;
const INTERVAL_MS = 200;

export class FlushMark {
  readonly #path: string;
  readonly #onError: (error: unknown) => void;
  #handle: FileHandle | undefined;
  #number = 0;
  #wanted: LogPosition | undefined;
  #timer: NodeJS.Timeout | undefined;
  #writing: Promise<void> = Promise.resolve();

  constructor(directory: string, onError: (error: unknown) => void) {
    this.#path = join(directory, FLUSH_MARK_NAME);
    this.#onError = onError;
  }

  /**
   * Returns the newest valid flush mark (the recorded end of the durable WAL), or undefined if its file is missing or
   * has no valid slot.
   */
  async read(): Promise<LogPosition | undefined> {
    let file: Buffer;
    try {
      file = await readFile(this.#path);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
      throw error;
    }
    let newest: LogPosition | undefined;
    for (const offset of [0, SLOT_BYTES]) {
      const slot = file.subarray(offset, offset + RECORD_BYTES);
      const isWhole = slot.length === RECORD_BYTES && slot.subarray(0, MAGIC.length).equals(MAGIC);
      if (!isWhole || slot.readUInt32LE(28) !== crc32c(slot, 0, 28)) continue;
      const number = slot.readUInt32LE(8);
      if (newest !== undefined && number < this.#number) continue;
      this.#number = number;
      newest = { flushLsn: readLsn(slot, 12), lastLogTerm: readLsn(slot, 20) };
    }
    return newest;
  }

  /**
   * Records that the WAL is durable up to `position`. The position is written to the flush mark file within
   * `INTERVAL_MS`.
   */
  note(position: LogPosition): void {
    this.#wanted = position;
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      this.#write().catch(this.#onError);
    }, INTERVAL_MS);
  }

  /** Durably lowers the recorded end of the durable WAL. Call before truncating the WAL. */
  async lower(position: LogPosition): Promise<void> {
    this.#wanted = position;
    await this.#write();
  }

  /** Writes any pending WAL position to the flush mark file, and closes the file. The next write reopens it. */
  async release(): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    await this.#write();
    const handle = this.#handle;
    this.#handle = undefined;
    await handle?.close();
  }

  #write(): Promise<void> {
    const written = this.#writing.catch(() => {}).then(async () => this.#writeWanted());
    this.#writing = written;
    return written;
  }

  async #writeWanted(): Promise<void> {
    const wanted = this.#wanted;
    if (wanted === undefined) return;
    this.#wanted = undefined;
    if (this.#handle === undefined) {
      const { O_RDWR, O_CREAT, O_DSYNC } = constants;
      this.#handle = await open(this.#path, O_RDWR | O_CREAT | O_DSYNC, 0o600);
      const { size } = await this.#handle.stat();
      if (size < 2 * SLOT_BYTES) await this.#handle.write(Buffer.alloc(2 * SLOT_BYTES), 0, 2 * SLOT_BYTES, 0);
    }
    this.#number++;
    const slot = Buffer.alloc(RECORD_BYTES);
    MAGIC.copy(slot);
    slot.writeUInt32LE(this.#number, 8);
    writeLsn(slot, wanted.flushLsn, 12);
    writeLsn(slot, wanted.lastLogTerm, 20);
    slot.writeUInt32LE(crc32c(slot, 0, 28), 28);
    await this.#handle.write(slot, 0, RECORD_BYTES, (this.#number % 2) * SLOT_BYTES);
  }
}
