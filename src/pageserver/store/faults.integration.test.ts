/**
 * Runs a pageserver's local storage on a disk with injected faults (test/pageserver/faults.c), both brief and lasting.
 * The storage must never return a wrong page or report unflushed data as durable. It must resume by itself when the
 * disk recovers, and must be consistent after its process is killed at the end.
 */

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { slowIf } from '../../../test/extent.ts';
import { checkStore, newModel } from '../../../test/pageserver/check-store.ts';
import { START_LSN } from '../../../test/pageserver/crash-writer.ts';
import { FAULTS, FaultyDisk } from '../../../test/pageserver/faulty-disk.ts';
import type { Fault } from '../../../test/pageserver/faulty-disk.ts';

const WRITER = join(import.meta.dirname, '../../../test/pageserver/crash-writer.ts');
const seed = Number(process.env['STRATA_TEST_SEED'] ?? Date.now() % 1_000_000);
const RECOVERY_MS = 30_000;
/** The injected disk faults during which no layer flush can complete. */
const BLOCKING: readonly Fault[] = ['no space', 'write errors', 'failing fsync', 'failing rename', 'no new files'];
/** The faults of the default suite. */
const COMMON: readonly Fault[] = ['no space', 'short writes', 'failing fsync', 'read errors', 'garbage'];

/** A child process that writes to timelines on the faulty disk. It must never exit by itself. */
class Writer {
  readonly #child;
  readonly #exited: Promise<void>;
  #output = '';
  #ended: string | undefined;

  constructor(directory: string, environment: Readonly<Record<string, string>>) {
    this.#child = spawn(process.execPath, [WRITER, directory, String(seed), 'faulty'], {
      stdio: ['ignore', 'pipe', 'inherit'],
      env: { ...process.env, ...environment },
    });
    this.#child.stdout.setEncoding('utf8').on('data', (text: string) => (this.#output += text));
    this.#exited = new Promise((resolve) => {
      this.#child.once('close', (code, signal) => {
        this.#ended = `the writer ended by itself: ${code ?? signal}`;
        resolve();
      });
    });
  }

  get confirmedLsn(): number {
    return Number(this.#output.split('\n').at(-2) ?? START_LSN);
  }

  async confirms(count: number): Promise<void> {
    const wanted = this.#output.split('\n').length + count;
    const deadlineMs = performance.now() + RECOVERY_MS;
    while (this.#output.split('\n').length < wanted) {
      assert.equal(this.#ended, undefined);
      assert(performance.now() < deadlineMs, `nothing was confirmed after ${this.confirmedLsn} for ${RECOVERY_MS} ms`);
      await sleep(10);
    }
  }

  /** Waits until an injected disk fault has failed a system call of the child process that writes timelines. */
  async meets(disk: FaultyDisk): Promise<void> {
    const deadlineMs = performance.now() + RECOVERY_MS;
    while (disk.failedCount === 0) {
      assert.equal(this.#ended, undefined);
      assert(performance.now() < deadlineMs, `nothing has failed for ${RECOVERY_MS} ms`);
      await sleep(10);
    }
  }

  /**
   * Waits until the child process that writes timelines has reported no new durable LSN for `ms` milliseconds. Reports
   * do not stop immediately after a disk fault: one more flush can still be reported, and earlier output can still be
   * unread.
   */
  async confirmsNothingFor(ms: number): Promise<void> {
    let known = this.confirmedLsn;
    const deadlineMs = performance.now() + RECOVERY_MS;
    for (let quietSinceMs = performance.now(); performance.now() - quietSinceMs < ms;) {
      await sleep(20);
      if (this.confirmedLsn === known) continue;
      known = this.confirmedLsn;
      quietSinceMs = performance.now();
      assert(quietSinceMs < deadlineMs, 'it confirms more and more');
    }
  }

  async kill(): Promise<void> {
    assert.equal(this.#ended, undefined);
    await this.stop();
  }

  async stop(): Promise<void> {
    this.#child.kill('SIGKILL');
    await this.#exited;
  }
}

// Run the tests concurrently, because they mostly wait for flush retries.
describe(`a pageserver's local storage recovers from disk faults (seed ${seed})`, { concurrency: 4 }, () => {
  for (const [number, fault] of (Object.keys(FAULTS) as Fault[]).entries()) {
    test(
      `local storage recovers from a brief and a lasting disk fault: ${fault}`,
      slowIf(!COMMON.includes(fault)),
      async (context) => {
        const scratch = mkdtempSync(join(tmpdir(), 'strata-faults-'));
        context.after(() => rmSync(scratch, { recursive: true, force: true }));
        const directory = join(scratch, 'store');
        mkdirSync(directory);
        const disk = FaultyDisk.make(directory, scratch);
        if (disk === undefined) return context.skip('there is no C compiler');
        const writer = new Writer(directory, disk.environment);
        context.after(() => writer.stop());
        await writer.confirms(1);
        for (let round = 0; round < 3; round++) {
          disk.fail(fault, (seed * 7 + number * 5 + round * 11) % 37, 1 + ((seed + round) % 3));
          await sleep(150);
          disk.recover();
          await writer.confirms(1);
        }
        disk.fail(fault);
        await writer.meets(disk);
        if (BLOCKING.includes(fault)) await writer.confirmsNothingFor(1200);
        else await sleep(1200);
        const failedCount = disk.recover();
        await writer.confirms(3);
        await writer.kill();
        await checkStore(directory, { seed, confirmedLsn: writer.confirmedLsn, model: newModel(), what: fault });
        context.diagnostic(`${failedCount} calls have failed`);
      },
    );
  }
});

test('a full disk blocks only writes, which resume once there is space', { timeout: 120_000 }, async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-full-'));
  try {
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=16m', 'tmpfs', directory], { stdio: 'pipe' });
  } catch {
    rmSync(directory, { recursive: true });
    return context.skip('a file system cannot be mounted here');
  }
  try {
    const store = join(directory, 'store');
    const ballast = join(directory, 'ballast');
    mkdirSync(store);
    const writer = new Writer(store, {});
    await writer.confirms(2);
    assert.throws(() => writeFileSync(ballast, Buffer.alloc(17 * 1024 * 1024)), { code: 'ENOSPC' });
    await writer.confirmsNothingFor(1500);
    rmSync(ballast);
    await writer.confirms(3);
    await writer.kill();
    await checkStore(store, { seed, confirmedLsn: writer.confirmedLsn, model: newModel(), what: 'full disk' });
  } finally {
    execFileSync('umount', [directory]);
    rmSync(directory, { recursive: true });
  }
});
