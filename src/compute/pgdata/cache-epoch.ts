/**
 * Decides which kept caches and bases a reboot may have left incomplete. Computes flush none of these files, so each
 * records the *cache epoch* in which it was written, and is used only in that epoch. An epoch is named after the boot
 * that began it. It continues over a reboot only if the agent has flushed all caches at its stop, and has not started
 * since.
 *
 * `computes/epoch.json` has these fields. Without a usable file, the epoch is the current boot.
 * - version: 1
 * - epoch
 * - bootId: the boot in which the file was written
 * - isFlushed: true only while the agent is stopped
 * - inode: that of `computes/`, because a copy of the directory may have been made at any time
 */
import { execFile } from 'node:child_process';
import { existsSync, readFileSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { fsyncDirectory, writeFileDurably } from '../../base/disk/durable-file.ts';
import type { Logger } from '../../base/log.ts';
import { tunable } from '../../base/process/tunable.ts';
import { within } from '../../base/time-limit.ts';

interface EpochRecord {
  readonly version: number;
  readonly epoch: string;
  readonly bootId: string;
  readonly isFlushed: boolean;
  readonly inode: number;
}

const EPOCH_FILE = 'epoch.json';
const VERSION = 1;
/** How long a stop waits for the flush. 0 turns the flush off. */
const FLUSH_MS = tunable('CACHE_FLUSH_MS', 20_000);

let epoch: string | undefined;

/** Returns the epoch as a UUID. */
export function cacheEpoch(): string {
  return (epoch ??= bootId());
}

/** Call before any cache in `computesDir` is read or changed. */
export function resumeCacheEpoch(computesDir: string): void {
  const found = readRecord(computesDir);
  if (found === undefined) return;
  const isOwn = found.version === VERSION && found.inode === statSync(computesDir).ino;
  if (isOwn && (found.isFlushed || found.bootId === bootId())) epoch = found.epoch;
  if (!found.isFlushed) return;
  try {
    writeRecord(computesDir, false);
  } catch {
    // The disk may be full.
    rmSync(join(computesDir, EPOCH_FILE));
    fsyncDirectory(computesDir);
  }
}

/** Lets the caches survive a reboot. Call once no compute runs or can start. Never rejects. */
export async function flushCaches(computesDir: string, log: Logger): Promise<void> {
  if (FLUSH_MS === 0 || !existsSync(computesDir)) return;
  try {
    // Node has no syncfs, and an fsync of each file would take minutes with thousands of branches.
    await within(FLUSH_MS, promisify(execFile)('sync', ['-f', computesDir]), 'flushing the file system');
    writeRecord(computesDir, true);
  } catch (error) {
    log.warn({ err: error }, "could not flush the computes' caches, so endpoints start cold after a reboot");
  }
}

function bootId(): string {
  return process.env['STRATA_TEST_BOOT_ID'] ?? readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim();
}

function readRecord(computesDir: string): EpochRecord | undefined {
  try {
    return (JSON.parse(readFileSync(join(computesDir, EPOCH_FILE), 'utf8')) as EpochRecord | null) ?? undefined;
  } catch {
    return undefined;
  }
}

function writeRecord(computesDir: string, isFlushed: boolean): void {
  const inode = statSync(computesDir).ino;
  const record: EpochRecord = { version: VERSION, epoch: cacheEpoch(), bootId: bootId(), isFlushed, inode };
  writeFileDurably(join(computesDir, EPOCH_FILE), `${JSON.stringify(record)}\n`, 0o600);
}
