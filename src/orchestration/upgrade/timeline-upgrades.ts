/**
 * Performs a major upgrade by creating a child timeline (api/upgrade/timelines.ts):
 *
 * - Step 1: write the ancestor's catalogs to a data directory whose tables are sparse files, and run initdb beside it.
 * - Step 2: run `pg_upgrade --link`.
 * - Step 3: the pageserver stores the new catalogs as a timeline that inherits all linked files.
 *
 * Only step 3 changes storage, and it is atomic. A crash before it leaves a work directory, which the next start
 * removes.
 */
import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { type Basebackup, withRelationList, withSavedUnlogged } from '../../api/basebackup.ts';
import { type SavedUnlogged, savedUnloggedOf } from '../../api/files/saved-unlogged.ts';
import { REINDEX_FOR_ICU } from '../../api/settings/upgrade-notes.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import type { PgBuildName } from '../../api/settings/pg-builds.ts';
import type {
  NewUpgradedTimeline,
  TimelineUpgrades,
  UpgradedTimeline,
  UpgradeReport,
  UpgradeRequest,
} from '../../api/upgrade/timelines.ts';
import { allDone } from '../../base/concurrency/all-done.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import type { Logger } from '../../base/log.ts';
import { Cleanup } from '../../base/process/cleanup.ts';
import { adminLoginEnvironment } from '../../compute/admin-password.ts';
import { REMOVE_PLATFORM_SCHEMA } from '../../compute/admin/platform-schema.ts';
import { hasPostgresTools, providePostgresTools } from '../../compute/packages/postgres-tools.ts';
import { countOrigins } from '../../compute/pgdata/data-directory.ts';
import type { Confinement } from '../../compute/confinement/confinement.ts';
import { LsnLease } from '../../compute/pgdata/lsn-lease.ts';
import {
  makeDirectoryFor,
  type PostgresInstallation,
  reachableInstallation,
  type UnixUser,
} from '../../compute/process/installation.ts';
import type { Installations } from '../../compute/process/installations.ts';
import { encodeSettings, hbaFile, replicationLimits, type Settings } from '../../compute/process/settings.ts';
import { allocateSharedMemory } from '../../compute/process/shared-memory.ts';
import { runInEachDatabase } from '../../compute/process/single-user.ts';
import type { ShimLibrary } from '../../compute/shim/library.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { runInitdb, writeOwned } from '../storage/template.ts';
import { saveColumnVersions } from './column-versions.ts';
import { outdatedIndexNotes, saveOutdatedIndexes } from './outdated-indexes.ts';
import { hasUpgradePrograms, type PgUpgradeOptions, runPgUpgrade, type UpgradePrograms } from './pg-upgrade.ts';
import { writeSparseDirectory } from './sparse-directory.ts';
import { createWorkDirectory, removeOldWorkDirectories, removeWorkDirectory } from './work-directory.ts';

export interface LocalUpgradesOptions {
  /** The pageserver must run on this host, because it reads the data directory that pg_upgrade produces. */
  readonly pageserver: PageserverClient;
  readonly installations: Installations;
  readonly shim: ShimLibrary;
  readonly confinement: Confinement;
  readonly user: UnixUser | undefined;
  readonly runDir: string;
  readonly sharedMemoryDir: string;
  readonly progress: (text: string) => void;
  readonly log: Logger;
}

/**
 * The highest Postgres major version that an upgrade can target. From version 19 on, pg_upgrade also links
 * pg_largeobject_metadata and rewrites multixacts, and no build was available to test that.
 */
const TARGET_MAX = 18;
const BASEBACKUP_TIMEOUT_MS = 60_000;

export class LocalUpgrades implements TimelineUpgrades {
  readonly #options: LocalUpgradesOptions;
  readonly #closing = new AbortController();
  /** Serializes the upgrades of each project. */
  readonly #locks = new KeyedMutex();
  #cleanups: Promise<void> = Promise.resolve();

  constructor(options: LocalUpgradesOptions) {
    this.#options = options;
    this.#inBackground(removeOldWorkDirectories(options.runDir));
  }

  supports(from: number, to: number): boolean {
    const installed = this.#options.installations.all().filter(({ binDir }) => hasUpgradePrograms(binDir));
    const hasTools = (major: number) =>
      hasPostgresTools(major) || installed.some(({ pgVersion }) => pgVersion === major);
    return from < to && to <= TARGET_MAX && hasTools(from) && hasTools(to);
  }

  check(request: UpgradeRequest): Promise<UpgradeReport> {
    return this.#upgrade(request, async () => {});
  }

  async createTimeline(timeline: NewUpgradedTimeline): Promise<UpgradedTimeline> {
    const { pageserver } = this.#options;
    const { tenantId, timelineId, ancestor } = timeline;
    const existing = await pageserver.timelineStatus(timelineId).catch((error: unknown) => {
      if (toStrataError(error).code !== 'not-found') throw error;
    });
    if (existing !== undefined) {
      if (existing.ancestorTimelineId !== ancestor.timelineId || existing.ancestorLsn !== ancestor.lsn) {
        throw new StrataError('conflict', `timeline ${timelineId} already exists with another ancestor or LSN`);
      }
      await pageserver.waitStored(timelineId);
      return { startLsn: existing.startLsn, notes: [] };
    }
    const report = await this.#upgrade(timeline, (workDir, unlogged) =>
      pageserver.importUpgrade({
        ...{ tenantId, timelineId, ancestorTimelineId: ancestor.timelineId, ancestorLsn: ancestor.lsn },
        ...{ oldDirectory: join(workDir, 'old'), newDirectory: join(workDir, 'new'), unlogged },
      }),
    );
    return { ...report, startLsn: (await pageserver.timelineStatus(timelineId)).startLsn };
  }

  /** Cancels the upgrades that are running. */
  async close(): Promise<void> {
    this.#closing.abort(new StrataError('unavailable', 'the upgrade was canceled because the platform is stopping'));
    await this.#cleanups;
  }

  async #upgrade(
    request: UpgradeRequest,
    use: (workDir: string, unlogged?: SavedUnlogged) => Promise<void>,
  ): Promise<UpgradeReport> {
    const { pageserver, log } = this.#options;
    const source = await pageserver.timelineStatus(request.ancestor.timelineId);
    const cleanup = new Cleanup();
    const work = async () => {
      const run = await this.#prepare(request, source.pgVersion, cleanup);
      const startMs = performance.now();
      const unlogged = await this.#writeDirectories(run, request);
      const writtenMs = performance.now();
      await runPgUpgrade(run);
      const upgradedMs = performance.now();
      await use(run.workDir, unlogged);
      const stepsMs = [writtenMs - startMs, upgradedMs - writtenMs, performance.now() - upgradedMs].map(Math.round);
      log.info({ timelineId: source.timelineId, pgVersion: request.pgVersion, stepsMs }, 'pg_upgrade finished');
      return { notes: await notesOf(run) };
    };
    const report = this.#locks.run(source.tenantId, work, request.signal);
    // Clean up the work directory in the background, so that clients waiting for the major upgrade are not delayed.
    this.#inBackground(Promise.allSettled([report]).then(() => cleanup.run((message) => log.warn(message))));
    return report;
  }

  async #prepare(request: UpgradeRequest, from: number, cleanup: Cleanup): Promise<PgUpgradeOptions> {
    const { pageserver, shim, runDir, user, sharedMemoryDir, log } = this.#options;
    const { ancestor, pgVersion, signal: cancelled = this.#closing.signal } = request;
    const signal = AbortSignal.any([this.#closing.signal, cancelled]);
    const lease = await LsnLease.take(pageserver, ancestor.timelineId, ancestor.lsn, { signal, log, kind: 'export' });
    cleanup.add(() => lease.release());
    const [old, target] = await Promise.all([
      this.#programs(from, request.fromBuild),
      this.#programs(pgVersion, request.toBuild),
    ]);
    const memory = allocateSharedMemory(sharedMemoryDir, user);
    cleanup.add(memory.release);
    const workDir = createWorkDirectory(runDir, user);
    cleanup.add(() => removeWorkDirectory(workDir));
    // The servers run on users' data, so they get a password that opens nothing else.
    const adminPassword = randomBytes(32).toString('hex');
    const serverEnv = { LD_PRELOAD: await shim.file(), ...memory.env, ...adminLoginEnvironment(adminPassword) };
    const binDirs = [old, target].flatMap(({ server, toolsDir }) => [server.binDir, toolsDir]);
    const launch = { launcher: await this.#options.confinement.launcherFor(...binDirs), writable: [workDir] };
    return { launch, workDir, old, new: target, user, adminPassword, serverEnv, signal };
  }

  /** Resolves to the unlogged relations that have their data in the old directory. */
  async #writeDirectories(
    run: PgUpgradeOptions,
    { ancestor, unloggedFrom }: UpgradeRequest,
  ): Promise<SavedUnlogged | undefined> {
    const { pageserver, runDir } = this.#options;
    const { workDir, user, adminPassword, serverEnv: env, signal } = run;
    const staging = join(workDir, 'old');
    const stored = await pageserver.basebackup(ancestor.timelineId, ancestor.lsn, BASEBACKUP_TIMEOUT_MS, signal, true);
    const unlogged = unloggedFrom && savedUnloggedOf(stored, unloggedFrom);
    const basebackup = withRelationList(withSavedUnlogged(stored, unlogged));
    const configure = (side: 'old' | 'new'): void => {
      const settings = serverSettings(run[side].server.pgVersion, basebackup, countOrigins(staging));
      writeOwned(user, join(workDir, side, 'postgresql.conf'), encodeSettings(settings));
      writeOwned(user, join(workDir, side, 'pg_hba.conf'), hbaFile);
    };
    const writeOld = async (): Promise<void> => {
      makeDirectoryFor(user, staging);
      await writeSparseDirectory({ ...ancestor, pageserver, staging, user, dataChecksums: false, signal }, basebackup);
      configure('old');
      const session = { installation: run.old.server, dataDir: staging, user, env, signal, launch: run.launch };
      await runInEachDatabase(session, [
        REMOVE_PLATFORM_SCHEMA,
        saveColumnVersions(workDir),
        ...saveOutdatedIndexes(workDir, run.old.server, run.new.server),
      ]);
    };
    const target = { installation: run.new.server, user, runDir, adminPassword, env, launcher: run.launch.launcher };
    await allDone([runInitdb(target, workDir, join(workDir, 'new')), writeOld()]);
    configure('new');
    return unlogged;
  }

  async #programs(pgVersion: number, pgBuild: PgBuildName): Promise<UpgradePrograms> {
    const { installations, progress, user, runDir } = this.#options;
    const server = await installations.of(pgVersion, pgBuild);
    if (hasUpgradePrograms(server.binDir)) return { server, toolsDir: server.binDir };
    const binDir = await providePostgresTools(pgVersion, progress, this.#closing.signal);
    return { server, toolsDir: reachableInstallation({ ...server, binDir }, user, runDir).binDir };
  }

  #inBackground(cleanup: Promise<void>): void {
    const warn = (err: unknown): void => this.#options.log.warn({ err }, 'could not remove the files of an upgrade');
    const done = cleanup.catch(warn);
    this.#cleanups = this.#cleanups.then(() => done);
  }
}

function serverSettings(pgVersion: PgVersion, { parameters, relations }: Basebackup, origins: number): Settings {
  return {
    fsync: 'off',
    // Huge pages can crash Postgres in a pod.
    huge_pages: 'off',
    wal_init_zero: 'off',
    timezone: 'UTC',
    jit: 'off',
    max_prepared_transactions: String(parameters.maxPreparedTransactions),
    // pg_dump locks all tables of a database at once, so the lock table must grow with the number of relations.
    // Postgres sizes that table as max_locks_per_transaction times the 100 allowed connections. This value therefore
    // gives about two locks per relation.
    max_locks_per_transaction: String(128 + Math.ceil(relations.length / 50)),
    // Allow 100 more replication origins than the number that have recorded progress. A subscription needs an origin
    // even if it has not replicated anything yet.
    ...replicationLimits(pgVersion, { origins: origins + 100, slots: 0 }),
  };
}

async function notesOf(run: PgUpgradeOptions): Promise<string[]> {
  const notes = await outdatedIndexNotes(run.workDir);
  const [before, after] = await Promise.all([icuVersionOf(run.old.server), icuVersionOf(run.new.server)]);
  if (before !== undefined && before !== after) {
    notes.push(`ICU changes from version ${before} to ${after ?? 'none'}: ${REINDEX_FOR_ICU}`);
  }
  const script = join(run.workDir, 'update_extensions.sql');
  if (existsSync(script)) {
    const updates = new Set((await readFile(script, 'utf8')).match(/^ALTER EXTENSION .* UPDATE;$/gm));
    notes.push(
      `newer versions of extensions are available; run this in the databases that have them: ${[...updates].join(' ')}`,
    );
  }
  return notes;
}

/**
 * Detects the ICU version of a Postgres build, so that a major upgrade can report a change of that version. Postgres
 * itself would not warn about it, because pg_upgrade stamps the predefined collations with the new ICU version.
 */
async function icuVersionOf({ binDir }: PostgresInstallation): Promise<string | undefined> {
  const program = await readFile(join(binDir, 'postgres'));
  const at = program.indexOf('libicui18n.so.');
  return at < 0 ? undefined : /\.so\.(\d+)/.exec(program.toString('latin1', at, at + 20))?.[1];
}
