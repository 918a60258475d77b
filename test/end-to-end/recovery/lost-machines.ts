/** A series of platforms on one object store, each of which is recovered from the one before. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, copyFileSync, cpSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { RecoveryReport } from '../../../src/api/recovery/report.ts';
import { executable, runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import type { MinioServer } from '../../object-store/s3-servers.ts';

export const RECOVERY_STEPS = ['claimed', 'pinned', 'wal', 'reconciled'] as const;
export const UPLOAD_INTERVAL_MS = 2_000;
/** The last step follows a whole recovery, which needs about five seconds of CPU time on a machine that is shared. */
const RECOVERY_TIMEOUT_MS = 300_000;

export class LostMachines {
  readonly directory = mkdtempSync(join(tmpdir(), 'strata-test-recovery-'));
  readonly store: string;
  readonly pauseFile = join(this.directory, 'pause');
  readonly keyFile = join(this.directory, 'key');
  readonly #platforms = new Set<TestPlatform>();
  readonly #minio: MinioServer | undefined;
  readonly #env: Record<string, string> = { STRATA_TEST_LEASE_SECONDS: '5', STRATA_TEST_PAUSE: this.pauseFile };
  #count = 0;

  /** Without `minio`, the store is a directory. The server is stopped at the end. */
  constructor(minio?: MinioServer) {
    this.#minio = minio;
    this.store = minio ? `s3://${minio.bucket}/data?endpoint=${minio.endpoint}` : join(this.directory, 'store');
    if (minio === undefined) return;
    process.env['AWS_ACCESS_KEY_ID'] = minio.credentials.accessKeyId;
    process.env['AWS_SECRET_ACCESS_KEY'] = minio.credentials.secretAccessKey;
  }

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
    const env = this.#env;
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

  /** Returns a function that reverts these prefixes of a directory store to their current state. */
  snapshot(...prefixes: string[]): () => void {
    const saved = mkdtempSync(join(this.directory, 'snapshot-'));
    const copy = (from: string, to: string): void => {
      for (const prefix of prefixes) {
        rmSync(join(to, prefix), { recursive: true, force: true });
        if (existsSync(join(from, prefix))) cpSync(join(from, prefix), join(to, prefix), { recursive: true });
      }
    };
    copy(this.store, saved);
    return () => copy(saved, this.store);
  }

  /** With `laterMs`, the recovery continues for that long after the step, but does not finish. */
  async killRecoveryAt(step: (typeof RECOVERY_STEPS)[number], laterMs = 0): Promise<void> {
    const last = laterMs > 0 && step !== 'reconciled' ? ' recovery-reconciled' : '';
    writeFileSync(this.pauseFile, `recovery-${step}${last}`);
    const env = { ...process.env, ...this.#env };
    const child = spawn(executable, this.command('--accept-takeover', '-o', 'json'), { env, stdio: 'inherit' });
    const exited = once(child, 'exit');
    try {
      const isReached = () => !readFileSync(this.pauseFile, 'utf8').includes(step) || child.exitCode !== null;
      await waitUntil(isReached, `recovery is ${step}`, RECOVERY_TIMEOUT_MS);
      await sleep(laterMs);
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
    await this.#minio?.stop();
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
