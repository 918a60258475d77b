/**
 * Manages the files that computes leave on this host: data directories in `computes/ENDPOINT`, sockets and logs. A
 * cleanup pass checks the state of the endpoint that owns each file. It removes every file that no future compute start
 * can use, however it was left behind.
 *
 * A compute may start during any `await`. The cleanup therefore checks a data directory and renames it in one
 * synchronous step, and deletes it only afterwards.
 */
import { mkdirSync, renameSync, rmSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { ComputeFiles, FileOwner } from '../api/agent.ts';
import type { HostCaches, StoppedBranch } from '../api/settings/host-resources.ts';
import type { DiskMonitor } from '../base/disk/disk-monitor.ts';
import type { Logger } from '../base/log.ts';
import type { Bases } from '../compute/pgdata/bases.ts';
import { CACHE_FILE, listIfExists, putAside, readCacheMark } from '../compute/pgdata/cache.ts';
import type { HeldUnlogged } from '../compute/wal/held-unlogged.ts';
import type { OwnWal } from '../compute/wal/own-wal.ts';
import type { ComputeDirectories } from './computes.ts';
import type { DiskBudget } from './resources/disk-budget.ts';
import type { DiskGuard } from './resources/disk-guard.ts';

export interface LocalComputeFilesOptions {
  readonly directory: ComputeDirectories;
  readonly ownWal: OwnWal;
  readonly held: HeldUnlogged;
  readonly bases: Bases;
  readonly budget: DiskBudget;
  /** Undefined on a platform for tests, which has no production. */
  readonly guard: DiskGuard | undefined;
  readonly disk: DiskMonitor;
  /** Returns whether the endpoint's compute is starting, running or stopping. */
  readonly isInUse: (endpointId: string) => boolean;
  readonly log: Logger;
}

const ENDPOINT_FILE = /^(ep-[a-z0-9-]+)(\.log(\.old)?)?$/;

export class LocalComputeFiles implements ComputeFiles {
  readonly #options: LocalComputeFilesOptions;
  /** The endpoints whose files have changed since their last cleanup, or whose cleanup could not finish. */
  readonly #unchecked = new Set<string>();

  constructor(options: LocalComputeFilesOptions) {
    this.#options = options;
  }

  /** Call when the endpoint's compute has started, stopped or failed. */
  noteChange(endpointId: string): void {
    this.#options.budget.sizes.noteChange(endpointId);
    this.#options.guard?.noteChange(endpointId);
    this.#unchecked.add(endpointId);
  }

  async cacheBytes(endpointId: string): Promise<number> {
    return this.#options.budget.sizes.bytesOf(endpointId);
  }

  cacheUse(): Promise<HostCaches> {
    return this.#options.budget.use();
  }

  stoppedBranches(): readonly StoppedBranch[] {
    return this.#options.guard?.stopped ?? [];
  }

  async discardWal(timelineId: string): Promise<void> {
    this.#options.guard?.forget(timelineId);
    await this.#options.ownWal.abandon(timelineId);
    await this.#options.held.discard(timelineId);
  }

  moveCache(fromEndpointId: string, toEndpointId: string): void {
    const { directory, ownWal, bases, isInUse, log } = this.#options;
    const [from, to] = [join(directory.computesDir, fromEndpointId), join(directory.computesDir, toEndpointId)];
    const mark = readCacheMark(from);
    if (mark === undefined || isInUse(fromEndpointId) || isInUse(toEndpointId) || ownWal.isAheadIn(from)) return;
    try {
      mkdirSync(to, { recursive: true, mode: 0o700 });
      // Move the marker file last. Without it, the data directory is unused, and a cleanup removes it.
      for (const name of [mark.instance, CACHE_FILE]) renameSync(join(from, name), join(to, name));
      bases.noteMovedCache(join(from, mark.instance), join(to, mark.instance));
    } catch (error) {
      log.warn({ endpoint: toEndpointId, err: error }, 'could not take over the cache of another endpoint');
    }
    this.noteChange(toEndpointId);
  }

  async discardBases(timelineId: string): Promise<void> {
    this.#options.bases.retireWhere(({ point }) => point.timelineId === timelineId);
    // A suspend may have ended after `discardWal`.
    await this.#options.held.discard(timelineId);
  }

  async retainBases(projectIds: readonly string[]): Promise<void> {
    this.#options.bases.retainProjects(new Set(projectIds));
  }

  removeUnused(ownerOf: (endpointId: string) => FileOwner, changedIds?: readonly string[]): Promise<boolean> {
    return this.cleanUp(this.endpointsToCheck(changedIds), ownerOf);
  }

  /** The first step of `removeUnused`. */
  endpointsToCheck(changedIds?: readonly string[]): string[] {
    const { computesDir, runDir, logsDir } = this.#options.directory;
    const names = changedIds ?? [computesDir, runDir, logsDir].flatMap(listIfExists);
    return [...new Set([...names, ...this.#unchecked].flatMap((name) => ENDPOINT_FILE.exec(name)?.[1] ?? []))];
  }

  /** The second step of `removeUnused`. */
  async cleanUp(endpointIds: readonly string[], ownerOf: (endpointId: string) => FileOwner): Promise<boolean> {
    const { isInUse, log } = this.#options;
    let isComplete = true;
    for (const endpointId of endpointIds) {
      await yieldToOthers();
      this.#unchecked.delete(endpointId);
      if (isInUse(endpointId)) {
        if (ownerOf(endpointId).kind === 'live') continue;
        this.#unchecked.add(endpointId);
        isComplete = false;
        continue;
      }
      await this.#removeUnusedOf(endpointId, ownerOf).catch((error: unknown) => {
        this.#unchecked.add(endpointId);
        log.warn({ endpoint: endpointId, err: error }, 'could not remove unused compute files');
      });
    }
    return isComplete;
  }

  async #removeUnusedOf(endpointId: string, ownerOf: (endpointId: string) => FileOwner): Promise<void> {
    const { directory, ownWal, held, bases, budget, disk, isInUse, log } = this.#options;
    const cacheDir = join(directory.computesDir, endpointId);
    // Deleting or resetting a branch must free a full disk. The rows outlive an endpoint, because its branch can too.
    for (const timelineId of held.timelinesOf(endpointId)) {
      const holder = ownerOf(endpointId);
      if (holder.kind === 'live' ? holder.timelineId !== timelineId : holder.kind === 'deleted')
        await held.discard(timelineId);
      if (isInUse(endpointId)) return void this.#unchecked.add(endpointId);
    }
    const owner = ownerOf(endpointId);
    const names = listIfExists(cacheDir);
    if (owner.kind === 'live' && names.length === 0) return;
    const mark = readCacheMark(cacheDir);
    const isKept = owner.kind === 'live' && mark?.timelineId === owner.timelineId;
    const unused = names.filter((name) => name.startsWith('instance-') && !(isKept && name === mark?.instance));
    if (isKept && unused.length === 0) return;
    if (ownWal.isAheadIn(cacheDir)) {
      // This data directory holds commits that no safekeeper has. A later cleanup removes it once they have been sent
      // to the safekeepers.
      this.#unchecked.add(endpointId);
      if (disk.level !== 'ok') await ownWal.removePagesIn(cacheDir).finally(() => budget.sizes.noteChange(endpointId));
      if (disk.level === 'exhausted' || isInUse(endpointId)) return;
      ownWal.flushFinalWalIn(cacheDir).catch((error: unknown) => {
        log.warn({ endpoint: endpointId, err: error }, "the compute's final WAL has not reached the safekeepers yet");
      });
      return;
    }
    if (owner.kind === 'deleted' && mark !== undefined) bases.supersedeAllOf(mark.timelineId);
    if (!isKept) rmSync(join(cacheDir, CACHE_FILE), { force: true });
    for (const path of unused.map((name) => putAside(join(cacheDir, name)))) {
      await rm(path, { recursive: true, force: true, maxRetries: 3 });
    }
    budget.sizes.noteChange(endpointId);
    const { kind } = ownerOf(endpointId);
    if (kind === 'live' || isInUse(endpointId) || ownWal.isAheadIn(cacheDir)) return;
    const logFile = join(directory.logsDir, `${endpointId}.log`);
    const logs = kind === 'none' ? [logFile, `${logFile}.old`] : [];
    for (const path of [cacheDir, join(directory.runDir, endpointId), ...logs]) {
      rmSync(path, { recursive: true, force: true });
    }
  }
}
