/**
 * Gives the processes started with `environment` a directory whose disk fails on command, and an adjustable clock.
 * faults.c implements both.
 */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

export const FAULTS = {
  'no space': 1,
  'short writes': 2,
  'write errors': 3,
  'failing fsync': 4,
  'failing fsync of folders': 5,
  'failing rename': 6,
  'read errors': 7,
  'short reads': 8,
  garbage: 9,
  'failing unlink': 10,
  'no new files': 11,
} as const;

/**
 * The fault that kills the process just before a change to the disk. It is not a disk failure, so it is not in
 * `FAULTS`.
 */
const DEATH = 12;

const CONTROL_BYTES = 20;

export type Fault = keyof typeof FAULTS;

export class FaultyDisk {
  readonly environment: Readonly<Record<string, string>>;
  readonly #control: string;
  #clockAhead = 0;

  private constructor(control: string, environment: Readonly<Record<string, string>>) {
    this.#control = control;
    this.environment = environment;
  }

  /**
   * Creates a faulty disk for the files below `directory`, and puts its own files in `scratch`. `onlyProcess` limits
   * the faults to processes whose command line ends with it. Returns undefined if there is no C compiler.
   */
  static make(directory: string, scratch: string, onlyProcess?: string): FaultyDisk | undefined {
    const library = join(scratch, 'faults.so');
    try {
      const source = join(import.meta.dirname, 'faults.c');
      execFileSync(process.env['CC'] ?? 'cc', ['-shared', '-fPIC', '-O1', '-o', library, source, '-ldl']);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
      throw error;
    }
    const control = join(scratch, 'faults');
    writeFileSync(control, Buffer.alloc(CONTROL_BYTES));
    return new FaultyDisk(control, {
      LD_PRELOAD: library,
      STRATA_FAULT_DIRECTORY: directory,
      STRATA_FAULT_CONTROL: control,
      UV_USE_IO_URING: '0',
      ...(onlyProcess === undefined ? {} : { STRATA_FAULT_PROCESS: onlyProcess }),
    });
  }

  /** Lets `succeed` more matching calls succeed, and then makes the next `fail` calls fail. */
  fail(fault: Fault, succeed = 0, fail = 2 ** 31): void {
    this.#write([0, 0, 0, 0]);
    this.#write([FAULTS[fault], succeed, fail, 0]);
  }

  /** Allows `changes` more changes to the disk, then kills the process that attempts the next one with SIGKILL. */
  killAfter(changes: number): void {
    this.#write([0, 0, 0, 0]);
    this.#write([DEATH, changes, 1, 0]);
  }

  /** Stops injecting faults. Returns the number of file system calls that were made to fail. */
  recover(): number {
    const { failedCount } = this;
    this.#write([0, 0, 0, 0]);
    return failedCount;
  }

  get failedCount(): number {
    return readFileSync(this.#control).readUInt32LE(12);
  }

  /** Sets how many seconds the processes' clock is ahead from now on. */
  setClockAhead(seconds: number): void {
    this.#clockAhead = seconds;
    this.recover();
  }

  #write(words: readonly number[]): void {
    const bytes = Buffer.from(new Uint32Array([...words, this.#clockAhead]).buffer);
    assert.equal(bytes.length, CONTROL_BYTES);
    // Write in place, because other processes have the file mapped.
    writeFileSync(this.#control, bytes, { flag: 'r+' });
  }
}
