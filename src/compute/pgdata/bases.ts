/**
 * The bases of this host. A base holds pages of one project at one point in its history. A compute that starts at or
 * after that point reads its unchanged pages from the base, so related computes share disk space and the kernel's page
 * cache. base-files.ts has the format, and the pageserver chooses the base (pageserver/serve/base-choice.ts).
 *
 * A base is a cache. A compute that has none, or whose base is gone, fetches all pages into its own files.
 *
 * A base is *superseded* once a compute gets a later base of the same timeline, or that timeline's branch is deleted.
 * New branches then no longer choose it, so it is removed when the last data directory that refers to it is gone. The
 * directories that refer to a base from before this process are unknown, and only the disk budget removes that base.
 *
 * Computes write their bases, so each group of computes that may share pages has a directory of its own, and a base is
 * at `<project ID>.<group>/<base ID>`. A confined compute has that directory mounted, so it is never removed while a
 * compute holds it.
 */
import { randomBytes } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, rmdirSync, rmSync, statSync, utimesSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { BASE_LEASE_KIND, type BaseChoice, type BasePoint } from '../../api/bases.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { ownTurn } from '../../base/concurrency/own-turn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { Forks } from '../../postgres/relation.ts';
import {
  allocatedBaseBytes,
  type BaseDescription,
  closeBase,
  createBaseFiles,
  DESCRIPTION_FILE,
  isBaseOpen,
  limitBase,
  readBaseDescription,
  shareForks,
} from './base-files.ts';
import { BaseReferrers } from './base-referrers.ts';
import { type LeaseClient, LsnLease } from './lsn-lease.ts';
import type { FileOwner, RelationFork } from './page-map.ts';

export interface BasesOptions {
  /** The parent directory, with one subdirectory per group. */
  readonly directory: string;
  /** The user that Postgres runs as. */
  readonly user: FileOwner | undefined;
  readonly log: Logger;
}

export interface BaseStatus {
  readonly id: string;
  readonly projectId: string;
  /** Disk space allocated to the base. */
  readonly bytes: number;
  /** When a compute last used the base, in milliseconds since 1970. It is the current time while the base is in use. */
  readonly usedAtMs: number;
  readonly isInUse: boolean;
}

/** A compute's reference to its base. */
export interface BaseUse {
  readonly id: string;
  readonly directory: string;
  readonly point: BasePoint;
  /** True if the base was created for this compute. */
  readonly isNew: boolean;
  /** See `BaseChoice.openXid`. Undefined after a start from a kept cache. */
  readonly openXid?: number | undefined;
  /** Keeps a superseded base for as long as this directory exists, because its page map refers to the base. */
  keepFor(instanceDir: string): void;
  release(): void;
}

/** The computes that may share bases (`CacheSharing` in api/control.ts). */
export interface BaseGroup {
  readonly projectId: string;
  readonly group: string;
}

export interface BaseUser extends BaseGroup {
  readonly timelineId: string;
  /** True for a compute of a diff, a merge or a masked refresh. */
  readonly hasNoClients?: boolean | undefined;
  /** A pageserver client with a token for `timelineId`. */
  readonly pageserver: Pick<PageserverClient, 'chooseBase'> & LeaseClient;
}

export interface SharedStart {
  readonly base: BaseUse | undefined;
  /** The compute's relation forks, each with the position of its pages in the base. */
  readonly relations: Forks<RelationFork>;
}

interface Base extends BaseDescription {
  readonly id: string;
  readonly directory: string;
  /** The parent of `directory`. */
  readonly groupPath: string;
  usedAtMs: number;
  userCount: number;
  /** The disk space at the last measurement. It can grow only while the base is in use. */
  bytes: number;
  /** If true, the base is given to no new compute, and is deleted once no compute uses it. */
  isObsolete: boolean;
  /** The directories whose page maps refer to the base. Undefined if an earlier process created the base. */
  readonly referrers: BaseReferrers | undefined;
  /** True if a compute with clients got the base although a later one existed, as branches of an old snapshot do. */
  isRevisited: boolean;
}

interface GroupDirectory {
  readonly path: string;
  readonly projectId: string;
  /** The number of the group's computes that are starting, running or stopping. */
  holderCount: number;
  /** If true, the directory is removed once it is empty and no compute holds it. */
  isUnwanted: boolean;
}

/**
 * The lowest size limit that a base can have, in pages. With a lower limit, processes would evict each other's fetched
 * pages before those pages are read.
 */
const LIMIT_PAGES_MIN = 1024;
/**
 * Timeout for choosing a base. Listing the pages changed since the base may need layers from the object store. A base
 * is optional, so a wake does not wait long.
 */
const CHOICE_TIMEOUT_MS = 10_000;
/** How long a superseded base is kept after its last use, if computes have come back to its point before. */
const REVISITED_KEEP_MS = 3600_000;
/** The most superseded bases that one pass checks. Thousands of suspended branches can each keep one. */
const CHECKS_PER_PASS = 100;
const BASE_ID = /^[0-9a-f]{32}$/;
const GROUP_DIRECTORY = /^([^.]+)\.[^.]+$/;

export class Bases {
  readonly #options: BasesOptions;
  readonly #bases = new Map<string, Base>();
  /** The directories of the groups, by path. */
  readonly #groups = new Map<string, GroupDirectory>();
  readonly #inUse = new Set<Base>();
  /** The superseded bases, in the order of their next check. */
  readonly #superseded = new Set<Base>();
  /** The sum of the `bytes` of all bases. */
  #bytes = 0;
  #defaultLimitBytes: number | undefined;

  constructor(options: BasesOptions) {
    this.#options = options;
    for (const entry of existsSync(options.directory) ? readdirSync(options.directory, { withFileTypes: true }) : []) {
      const path = join(options.directory, entry.name);
      const projectId = entry.isDirectory() ? GROUP_DIRECTORY.exec(entry.name)?.[1] : undefined;
      if (projectId === undefined) void this.#delete(path);
      else this.#tolerate(() => this.#load(path, projectId));
    }
  }

  #load(path: string, projectId: string): void {
    const ids = readdirSync(path);
    if (ids.length === 0) return rmdirSync(path);
    this.#groups.set(path, { path, projectId, holderCount: 0, isUnwanted: false });
    for (const id of ids) {
      const directory = join(path, id);
      const description = BASE_ID.test(id) && !this.#bases.has(id) ? readBaseDescription(directory) : undefined;
      if (description?.projectId !== projectId) void this.#delete(directory);
      else this.#add(id, directory, description).usedAtMs = statSync(join(directory, DESCRIPTION_FILE)).mtimeMs;
    }
  }

  /** Keeps the group's directory from being removed, until the returned function is called. */
  hold(group: BaseGroup): () => void {
    const held = this.#groupOf(group);
    held.holderCount++;
    let isReleased = false;
    return () => {
      if (isReleased) return;
      isReleased = true;
      held.holderCount--;
      this.#removeIfUnwanted(held.path);
    };
  }

  /** Creates the group's directory if necessary, and returns its path. Returns undefined on failure. */
  ensureDirectory(group: BaseGroup): string | undefined {
    const { path } = this.#groupOf(group);
    try {
      mkdirSync(path, { recursive: true, mode: 0o711 });
      return path;
    } catch (error) {
      this.#options.log.warn({ err: error }, 'could not create the directory for shared page caches');
      return undefined;
    }
  }

  /** Retires the bases of all other projects, and removes their directories as soon as no compute uses them. */
  retainProjects(projectIds: ReadonlySet<string>): void {
    this.retireWhere(({ projectId }) => !projectIds.has(projectId));
    for (const group of this.#groups.values()) {
      group.isUnwanted = !projectIds.has(group.projectId);
      this.#removeIfUnwanted(group.path);
    }
  }

  #groupOf({ projectId, group }: BaseGroup): GroupDirectory {
    const path = join(this.#options.directory, `${projectId}.${group}`);
    const found = this.#groups.get(path) ?? { path, projectId, holderCount: 0, isUnwanted: false };
    this.#groups.set(path, found);
    return found;
  }

  #removeIfUnwanted(path: string): void {
    const group = this.#groups.get(path);
    if (group?.isUnwanted !== true || group.holderCount > 0) return;
    this.#tolerate(() => {
      // This fails while the directory has a base. The deletion of each base tries again.
      if (existsSync(path)) rmdirSync(path);
      this.#groups.delete(path);
    });
  }

  /**
   * Finds or creates the base for a compute that starts at `lsn` with these forks. On failure, the compute gets no
   * base.
   */
  async attach(user: BaseUser, lsn: Lsn, relations: Forks<RelationFork>, signal: AbortSignal): Promise<SharedStart> {
    const unshared = { base: undefined, relations };
    if (areBasesDisabled()) return unshared;
    let totalBlocks = 0;
    relations.forEach(({ blocks }) => (totalBlocks += blocks));
    const choosing = AbortSignal.any([signal, AbortSignal.timeout(CHOICE_TIMEOUT_MS)]);
    try {
      for (;;) {
        const offered = this.#usableBy(user);
        const request = {
          timelineId: user.timelineId,
          lsn,
          totalBlocks,
          candidates: offered.map(({ point }) => point),
        };
        const choice = await user.pageserver.chooseBase(request, choosing);
        await ownTurn();
        for (const index of choice.obsolete) this.#retire(offered[index]!);
        const shared = this.#accept(user, choice, offered, relations);
        if (shared !== undefined) return shared;
      }
    } catch (error) {
      if (!signal.aborted) this.#options.log.warn({ err: error }, 'starting a compute without the shared page cache');
      return unshared;
    }
  }

  /**
   * Registers a compute that starts from a kept cache as a user of base `id`, which that cache's page map refers to.
   * Returns undefined if that base is gone.
   */
  reattach(user: BaseUser, id: string): BaseUse | undefined {
    const base = this.#bases.get(id);
    if (base?.groupPath !== this.#groupOf(user).path || areBasesDisabled() || !this.#isIntact(base)) return undefined;
    return this.#use(base, user);
  }

  list(): BaseStatus[] {
    return Array.from(this.#bases.values(), (base) => this.#measure(base));
  }

  listInUse(): BaseStatus[] {
    return Array.from(this.#inUse, (base) => this.#measure(base));
  }

  /** The disk space of the bases that no compute uses, as last measured. */
  get unusedBytes(): number {
    return [...this.#inUse].reduce((rest, { bytes }) => rest - bytes, this.#bytes);
  }

  #measure(base: Base): BaseStatus {
    const { id, projectId, directory, usedAtMs, userCount } = base;
    const bytes = allocatedBaseBytes(directory);
    this.#bytes += bytes - base.bytes;
    base.bytes = bytes;
    return { id, projectId, bytes, usedAtMs: userCount > 0 ? Date.now() : usedAtMs, isInUse: userCount > 0 };
  }

  /**
   * Removes a base, or returns false if it is in use. New computes stop getting the base at once, and its disk space is
   * free when the promise resolves.
   */
  async remove(id: string): Promise<boolean> {
    const base = this.#bases.get(id);
    if (base === undefined) return true;
    if (base.userCount > 0) return false;
    this.#bases.delete(id);
    this.#superseded.delete(base);
    this.#bytes -= base.bytes;
    await this.#delete(base.directory);
    return true;
  }

  /**
   * Retires the bases for which `isUnwanted` returns true. A retired base is given to no new compute, and is deleted as
   * soon as no compute uses it.
   */
  retireWhere(isUnwanted: (base: { readonly projectId: string; readonly point: BasePoint }) => boolean): void {
    for (const base of this.#bases.values()) if (!base.isObsolete && isUnwanted(base)) this.#retire(base);
  }

  /** Supersedes the bases of a deleted branch. Its children keep those that they use. */
  supersedeAllOf(timelineId: string): void {
    for (const base of this.#bases.values()) if (base.point.timelineId === timelineId) this.#superseded.add(base);
  }

  /** Removes superseded bases that no compute and no kept cache needs. Call it regularly. */
  async removeSuperseded(nowMs: number): Promise<void> {
    const checked = [...this.#superseded].slice(0, CHECKS_PER_PASS);
    const unneeded = checked.filter((base) => {
      this.#superseded.delete(base);
      if (base.referrers === undefined) return false;
      this.#superseded.add(base);
      const isAwaited = base.isRevisited && nowMs - base.usedAtMs < REVISITED_KEEP_MS;
      return base.userCount === 0 && !isAwaited && base.referrers.areGone();
    });
    await Promise.all(unneeded.map(({ id }) => this.remove(id)));
  }

  /** Moves the references of a kept cache that has been renamed. */
  noteMovedCache(fromInstanceDir: string, toInstanceDir: string): void {
    for (const { referrers } of this.#bases.values()) referrers?.move(fromInstanceDir, toInstanceDir);
  }

  /**
   * Sets a base's size limit. The limit stays in effect as long as any compute uses the base. Computes that add pages
   * to the base evict others to stay within it.
   */
  setLimit(id: string, bytes: number | undefined): void {
    const base = this.#bases.get(id);
    const pages = bytes === undefined ? undefined : Math.max(Math.floor(bytes / BLOCK_SIZE), LIMIT_PAGES_MIN);
    if (base !== undefined) limitBase(base.directory, pages);
  }

  /** The size limit that a base gets when a compute starts to use it. */
  setDefaultLimit(bytes: number | undefined): void {
    this.#defaultLimitBytes = bytes;
  }

  #usableBy(user: BaseUser): Base[] {
    const { path } = this.#groupOf(user);
    return [...this.#bases.values()].filter((base) => base.groupPath === path && !base.isObsolete);
  }

  /**
   * Returns the base that the pageserver chose, and creates it if necessary. Returns undefined if this host's bases
   * have changed since the pageserver was given the list to choose from. The caller must then ask the pageserver to
   * choose again.
   */
  #accept(
    user: BaseUser,
    { point, changed, openXid }: BaseChoice,
    offered: readonly Base[],
    relations: Forks<RelationFork>,
  ): SharedStart | undefined {
    const usable = this.#usableBy(user);
    const existing = usable.find((base) => isSamePoint(base.point, point));
    if (existing === undefined && usable.some((base) => !offered.includes(base))) return undefined;
    if (existing !== undefined && !this.#isIntact(existing)) return undefined;
    const base = existing ?? this.#create(user, point, relations);
    for (const other of usable) {
      if (other.point.timelineId !== point.timelineId) continue;
      if (other.point.lsn < point.lsn) this.#superseded.add(other);
      if (other.point.lsn <= point.lsn) continue;
      // Each masked refresh returns to the point of the previous one, and never again.
      if (user.hasNoClients !== true) base.isRevisited = true;
      this.#superseded.add(base);
    }
    try {
      return {
        relations: shareForks(base.directory, base, relations, changed),
        base: { ...this.#use(base, user, base !== existing), openXid },
      };
    } catch (error) {
      this.#retire(base);
      throw error;
    }
  }

  #create(user: BaseUser, point: BasePoint, relations: Forks<RelationFork>): Base {
    const id = randomBytes(16).toString('hex');
    const { path, projectId } = this.#groupOf(user);
    const directory = join(path, id);
    try {
      const description = createBaseFiles(directory, { projectId, point }, relations, this.#options.user);
      return this.#add(id, directory, description, new BaseReferrers());
    } catch (error) {
      void this.#delete(directory);
      throw error;
    }
  }

  #add(
    id: string,
    directory: string,
    { projectId, point, forksCrc }: BaseDescription,
    referrers?: BaseReferrers,
  ): Base {
    const base = {
      id,
      directory,
      groupPath: dirname(directory),
      projectId,
      point,
      forksCrc,
      usedAtMs: Date.now(),
      userCount: 0,
      bytes: 0,
      isObsolete: false,
      referrers,
      isRevisited: false,
    };
    this.#bases.set(id, base);
    this.#tolerate(() => this.#measure(base));
    return base;
  }

  /**
   * Returns whether the base is usable. If it is not, new computes no longer get it, and it is deleted once no compute
   * uses it.
   */
  #isIntact(base: Base): boolean {
    if (!base.isObsolete && !isBaseOpen(base.directory)) this.#retire(base);
    return !base.isObsolete;
  }

  /**
   * Registers a compute as a user of the base, and leases the base's LSN so that the compute can fetch pages at that
   * LSN. The compute starts without waiting for the lease. That is safe: a fetch without a lease can fail, but never
   * returns a wrong page.
   */
  #use(base: Base, { timelineId, pageserver }: BaseUser, isNew = false): BaseUse {
    const { log } = this.#options;
    if (base.userCount === 0) this.#tolerate(() => this.setLimit(base.id, this.#defaultLimitBytes));
    base.userCount++;
    this.#inUse.add(base);
    let isReleased = false;
    const lease = (async () => {
      await yieldToOthers(); // Yield, so that Postgres is spawned before the lease on the base's LSN is requested.
      return LsnLease.take(pageserver, timelineId, base.point.lsn, { log, kind: BASE_LEASE_KIND });
    })();
    void lease.then(
      ({ lost }) => lost.then(() => this.#retire(base)),
      (error: unknown) => toStrataError(error).code === 'history-gone' && this.#retire(base),
    );
    return {
      id: base.id,
      directory: base.directory,
      point: base.point,
      isNew,
      keepFor: (instanceDir) => base.referrers?.add(instanceDir),
      release: () => {
        if (isReleased) return;
        isReleased = true;
        lease.then((taken) => taken.release()).catch(() => {});
        if (--base.userCount === 0) this.#inUse.delete(base);
        this.#tolerate(() => this.#measure(base));
        base.usedAtMs = Date.now();
        if (base.isObsolete) void this.remove(base.id);
        else this.#tolerate(() => utimesSync(join(base.directory, DESCRIPTION_FILE), new Date(), new Date()));
      },
    };
  }

  #retire(base: Base): void {
    base.isObsolete = true;
    this.#tolerate(() => closeBase(base.directory));
    void this.remove(base.id);
  }

  /** Deletes a base, starting with base.json, so that a partly deleted directory is not mistaken for a base. */
  async #delete(directory: string): Promise<void> {
    this.#tolerate(() => rmSync(join(directory, DESCRIPTION_FILE), { force: true }));
    await rm(directory, { recursive: true, force: true, maxRetries: 3 }).catch((error: unknown) =>
      this.#options.log.warn({ err: error, directory }, 'could not remove a shared page cache'),
    );
    this.#removeIfUnwanted(dirname(directory));
  }

  /**
   * Runs `change`, which modifies a base's files. A failure is logged instead of thrown, because it must not keep a
   * compute from starting or stopping.
   */
  #tolerate(change: () => void): void {
    try {
      change();
    } catch (error) {
      this.#options.log.debug({ err: error }, 'could not update a shared page cache');
    }
  }
}

function isSamePoint(a: BasePoint, b: BasePoint): boolean {
  return a.timelineId === b.timelineId && a.lsn === b.lsn && a.stamp === b.stamp;
}

/**
 * Returns true if the file named by STRATA_TEST_NO_BASES exists. Tests create that file to run a compute without a base
 * for comparison.
 */
function areBasesDisabled(): boolean {
  const file = process.env['STRATA_TEST_NO_BASES'];
  return file !== undefined && existsSync(file);
}
