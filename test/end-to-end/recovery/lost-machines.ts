/** A series of platforms on one object store, each of which is recovered from the one before. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { RecoveryReport } from '../../../src/api/recovery/report.ts';
import { executable, runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

export const RECOVERY_STEPS = ['claimed', 'pinned', 'wal', 'reconciled'] as const;
export const UPLOAD_INTERVAL_MS = 2_000;

export class LostMachines {
  readonly directory = mkdtempSync(join(tmpdir(), 'strata-test-recovery-'));
  readonly store = join(this.directory, 'store');
  readonly keyFile = join(this.directory, 'key');
  readonly #platforms = new Set<TestPlatform>();
  #count = 0;

  /** The data directory of the next platform. */
  get dataDir(): string {
    return join(this.directory, `machine-${this.#count}`);
  }

  async startFirst(...args: string[]): Promise<TestPlatform> {
    chmodSync(this.directory, 0o711);
    const platform = await this.start('--object-store', this.store, ...args);
    copyFileSync(join(platform.dataDir, 'recovery-key'), this.keyFile);
    return platform;
  }

  async start(...args: string[]): Promise<TestPlatform> {
    const interval = ['--upload-interval', `${UPLOAD_INTERVAL_MS / 1000}s`];
    const env = { STRATA_TEST_LEASE_SECONDS: '5' };
    const platform = await TestPlatform.start({ dataDir: this.dataDir, args: [...interval, ...args], env });
    this.#count++;
    this.#platforms.add(platform);
    return platform;
  }

  /** Stops the platform if it still runs, and removes its files. */
  async remove(platform: TestPlatform): Promise<void> {
    this.#platforms.delete(platform);
    await platform.destroy();
  }

  async recover(...args: string[]): Promise<RecoveryReport> {
    return JSON.parse((await runCommand(this.command('-o', 'json', ...args), process.env)).stdout) as RecoveryReport;
  }

  async killRecoveryAt(step: (typeof RECOVERY_STEPS)[number]): Promise<void> {
    const pause = join(this.directory, 'pause');
    writeFileSync(pause, `recovery-${step}`);
    const env = { ...process.env, STRATA_TEST_PAUSE: pause };
    const child = spawn(executable, this.command('--yes', '-o', 'json'), { env, stdio: 'inherit' });
    const exited = once(child, 'exit');
    try {
      await waitUntil(() => readFileSync(pause, 'utf8') === '' || child.exitCode !== null, `recovery is ${step}`);
    } finally {
      child.kill('SIGKILL');
    }
    assert.deepEqual(await exited, [null, 'SIGKILL']);
  }

  command(...args: string[]): string[] {
    return ['recover', '--object-store', this.store, '--key-file', this.keyFile, '--data-dir', this.dataDir, ...args];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const platform of this.#platforms) {
      await platform.killEverything();
      await this.remove(platform);
    }
    rmSync(this.directory, { recursive: true, force: true });
  }
}

/** Stops all processes of the platform, as on a suspended machine. Returns the function that resumes them. */
export function pause(platform: TestPlatform): () => void {
  process.kill(platform.pid, 'SIGSTOP');
  const pids = [...platform.descendants().map(({ pid }) => pid), platform.pid];
  const send = (signal: NodeJS.Signals): void => {
    for (const pid of pids) {
      try {
        process.kill(pid, signal);
      } catch {
        // The process has exited.
      }
    }
  };
  send('SIGSTOP');
  return () => send('SIGCONT');
}

export async function assertScrubIsClean(platform: TestPlatform): Promise<void> {
  await platform.cli(['scrub']).catch((error: Error & { stdout: string }) => assert.fail(error.stdout + error.message));
}
