/** Gives the processes started with `environment` a disk whose reads are slow. slow-reads.c implements it. */

import { execFileSync } from 'node:child_process';
import { readdirSync, readFileSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const TMPFS_MAGIC = 0x01021994;

export class SlowDisk {
  readonly environment: Readonly<Record<string, string>>;
  readonly #control: string;

  /** The files whose path starts with `pathPrefix` are on the slow disk. Puts its own files in `scratch`. */
  constructor(pathPrefix: string, scratch: string) {
    const library = join(scratch, 'slow-reads.so');
    const source = join(import.meta.dirname, 'slow-reads.c');
    execFileSync(process.env['CC'] ?? 'cc', ['-shared', '-fPIC', '-O1', '-o', library, source]);
    this.#control = join(scratch, 'slow-reads');
    writeFileSync(this.#control, Buffer.alloc(12));
    this.environment = { LD_PRELOAD: library, STRATA_SLOW_PATH: pathPrefix, STRATA_SLOW_CONTROL: this.#control };
  }

  /** Sets the duration of each read, including the reads in progress, and resets `readCounts`. */
  setDelay(delayMs: number): void {
    // Write in place, because other processes have the file mapped.
    writeFileSync(this.#control, new Uint32Array([delayMs, 0, 0]), { flag: 'r+' });
  }

  /** The number of reads that went to the slow disk, by the thread that waited for them. */
  get readCounts(): { readonly mainThread: number; readonly otherThreads: number } {
    const bytes = readFileSync(this.#control);
    return { mainThread: bytes.readUInt32LE(4), otherThreads: bytes.readUInt32LE(8) };
  }
}

/** Removes the files below `directory` from the kernel's page cache. They must have been flushed. */
export function dropFromKernelCache(directory: string): void {
  for (const entry of readdirSync(directory, { recursive: true, withFileTypes: true })) {
    if (!entry.isFile() || entry.name === 'index') continue;
    execFileSync('dd', [`if=${join(entry.parentPath, entry.name)}`, 'iflag=nocache', 'count=0', 'status=none']);
  }
}

export function isInMemory(directory: string): boolean {
  return statfsSync(directory).type === TMPFS_MAGIC;
}
