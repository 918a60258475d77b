/** SQL administration of the computes of this host. */
import type {
  BuildDifferences,
  ClusterInventory,
  ComputeAdmin,
  IcuCollations,
  UpgradeInventory,
} from '../api/agent.ts';
import type { CatalogChange, CatalogSpec, ClusterCatalog } from '../api/control.ts';
import type { DescribedTable } from '../api/v2/diffs.ts';
import type { ReadCopyRows, SummarizeCopy } from '../api/follow/follower.ts';
import type { ConditionResult, RowLookup, RowResult } from '../api/history/past-queries.ts';
import type { PgSettings } from '../api/settings/endpoint-settings.ts';
import type { Extension } from '../api/settings/extensions.ts';
import type { PreloadLibrary } from '../api/settings/preload-libraries.ts';
import type { ImportedGrant } from '../api/v2/imports.ts';
import type { RehearsedScript, ScriptJob, ScriptJournal, ScriptOutcome } from '../api/scripts/script-runner.ts';
import type { PgBuild, PgBuildName } from '../api/settings/pg-builds.ts';
import type { Recording } from '../api/v2/rehearsal/recordings.ts';
import type { RoleLogin } from '../api/wake.ts';
import { isLibrarySetting } from '../api/settings/library-settings.ts';
import { checkLibrarySettings } from '../compute/process/checked-library-settings.ts';
import { checkSettings } from '../compute/process/checked-settings.ts';
import { withAdminSession } from '../compute/admin/admin-sessions.ts';
import { extensionsOf } from '../compute/admin/extensions.ts';
import type { ComputeEnvironment } from '../compute/compute-options.ts';
import { readIcuCollations } from '../compute/process/icu-collations.ts';
import type { UnixUser } from '../compute/process/installation.ts';
import { allowedLibraryFiles, preloadLibrariesOf } from '../compute/admin/preload-libraries.ts';
import { analyzeMissing, finishUpgrade, readUpgradeInventory } from '../compute/admin/major-upgrade.ts';
import type { Installations } from '../compute/process/installations.ts';
import { readRowsAt } from '../follow/physical/located-rows.ts';
import { summarizeTables } from '../follow/physical/table-summaries.ts';
import { toPgVersion } from '../postgres/version.ts';
import { findBuildObstacles, rebuildIndexes } from './build-change.ts';
import { readInventory } from './cluster-inventory.ts';
import type { LocalComputes } from './computes.ts';
import { readSchema } from './database-schema.ts';
import { readTables } from './database-tables.ts';
import { readAppliedCommits } from './history/applied-commits.ts';
import { findRow } from './history/find-row.ts';
import { testCondition } from './history/test-condition.ts';
import { applyGrants } from './imported-grants.ts';
import { readProductionTables } from './recording/production-tables.ts';
import { finishRecording, startRecording } from './recording/recording.ts';
import { rehearseScript, runScript } from './scripts/run-script.ts';
import { endScriptSession } from './scripts/script-session.ts';

type RunningComputes = Pick<LocalComputes, 'require' | 'requireWriter' | 'allowedExtensions' | 'allowExtensions'>;

export class LocalComputeAdmin implements ComputeAdmin {
  readonly #computes: RunningComputes;
  readonly #installations: Installations;
  readonly #user: UnixUser | undefined;
  readonly #runDir: string;
  readonly #confinement: ComputeEnvironment['confinement'];
  readonly #icuCollations = new Map<string, Promise<IcuCollations>>();

  constructor(
    computes: RunningComputes,
    installations: Installations,
    { user, confinement }: Pick<ComputeEnvironment, 'user' | 'confinement'>,
    runDir: string,
  ) {
    this.#computes = computes;
    this.#installations = installations;
    this.#user = user;
    this.#runDir = runDir;
    this.#confinement = confinement;
  }

  async applyCatalog(endpointId: string, catalog: CatalogSpec): Promise<ClusterCatalog> {
    return this.#computes.requireWriter(endpointId).applyCatalog(catalog);
  }

  async changeCatalog(endpointId: string, change: CatalogChange): Promise<ClusterCatalog> {
    return this.#computes.requireWriter(endpointId).changeCatalog(change);
  }

  async catalog(endpointId: string): Promise<ClusterCatalog> {
    return this.#computes.require(endpointId).catalog();
  }

  inventory(endpointId: string): Promise<ClusterInventory> {
    return readInventory((database) => this.#computes.requireWriter(endpointId).openSession(database));
  }

  async upgradeInventory(endpointId: string): Promise<UpgradeInventory> {
    return readUpgradeInventory(this.#computes.requireWriter(endpointId).adminAddress);
  }

  async finishUpgrade(
    endpointId: string,
    fromPgVersion: number,
    extensions: UpgradeInventory['extensions'],
  ): Promise<void> {
    const { adminAddress, spec } = this.#computes.requireWriter(endpointId);
    await finishUpgrade(adminAddress, fromPgVersion, toPgVersion(spec.pgVersion), extensions);
  }

  async builds(pgVersion: number | null, ownDirs: readonly string[]): Promise<readonly PgBuild[]> {
    return this.#installations.builds(pgVersion, ownDirs);
  }

  async buildObstacles(endpointId: string, differences: BuildDifferences): Promise<readonly string[]> {
    return findBuildObstacles(this.#computes.requireWriter(endpointId).adminAddress, differences);
  }

  async rebuildIndexes(endpointId: string, differences: BuildDifferences): Promise<readonly string[]> {
    return rebuildIndexes(this.#computes.requireWriter(endpointId).adminAddress, differences);
  }

  async analyzeMissing(endpointId: string): Promise<readonly string[]> {
    return analyzeMissing(this.#computes.requireWriter(endpointId).adminAddress);
  }

  schema(endpointId: string, database: string, signal?: AbortSignal): Promise<string> {
    return readSchema(this.#computes.requireWriter(endpointId), database, signal);
  }

  tables(endpointId: string, database: string): Promise<readonly DescribedTable[]> {
    return readTables(this.#computes.requireWriter(endpointId), database);
  }

  async findRow(endpointId: string, lookup: RowLookup, signal: AbortSignal): Promise<RowResult> {
    return findRow(this.#computes.requireWriter(endpointId).adminAddress, lookup, signal);
  }

  async testCondition(id: string, database: string, sql: string, signal: AbortSignal): Promise<ConditionResult> {
    return testCondition(this.#computes.requireWriter(id).adminAddress, database, sql, signal);
  }

  async appliedCommits(endpointId: string, database: string) {
    return readAppliedCommits(this.#computes.requireWriter(endpointId).adminAddress, database);
  }

  async applyGrants(endpointId: string, database: string, grants: readonly ImportedGrant[]): Promise<boolean[]> {
    const { adminAddress } = this.#computes.requireWriter(endpointId);
    return withAdminSession(adminAddress, database, (client) => applyGrants(client, grants));
  }

  async summarizeTables(id: string, ...[database, ...request]: Parameters<SummarizeCopy>): ReturnType<SummarizeCopy> {
    const { adminAddress } = this.#computes.requireWriter(id);
    return withAdminSession(adminAddress, database, (client) => summarizeTables(client, ...request));
  }

  async readRowsAt(id: string, ...[database, ...request]: Parameters<ReadCopyRows>): ReturnType<ReadCopyRows> {
    const { adminAddress } = this.#computes.requireWriter(id);
    return withAdminSession(adminAddress, database, (client) => readRowsAt(client, ...request));
  }

  moveSequences(endpointId: string, steps: number): Promise<void> {
    return this.#computes.requireWriter(endpointId).moveSequences(steps);
  }

  async roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin> {
    return this.#computes.require(endpointId).roleLogin(user, database);
  }

  async hotPages(endpointId: string): Promise<string | undefined> {
    return this.#computes.require(endpointId).hotPages();
  }

  async prefetch(endpointId: string, hotPages: string): Promise<void> {
    this.#computes.require(endpointId).prefetch(hotPages);
  }

  async startRecording(endpointId: string, rollsBackPrepared: boolean): Promise<void> {
    await startRecording(this.#computes.requireWriter(endpointId), rollsBackPrepared);
  }

  async finishRecording(endpointId: string): Promise<Recording> {
    return finishRecording(this.#computes.requireWriter(endpointId));
  }

  async productionTables(endpointId: string, database: string, rehearsed: Readonly<Record<string, number>>) {
    return readProductionTables(this.#computes.requireWriter(endpointId), database, rehearsed);
  }

  async rehearseScript(endpointId: string, job: ScriptJob, signal: AbortSignal): Promise<RehearsedScript> {
    return rehearseScript(this.#computes.requireWriter(endpointId), job, signal);
  }

  async runScript(endpointId: string, job: ScriptJob, journal: ScriptJournal): Promise<ScriptOutcome> {
    return runScript(this.#computes.requireWriter(endpointId).adminAddress, job, { journal });
  }

  async endScript(endpointId: string, jobId: string): Promise<void> {
    await endScriptSession(this.#computes.requireWriter(endpointId).adminAddress, jobId);
  }

  async checkSettings(pgVersion: number, settings: PgSettings, pgBuild?: PgBuildName): Promise<void> {
    const installation = await this.#installations.of(pgVersion, pgBuild);
    await checkSettings(installation, settings);
    const ofLibraries = Object.entries(settings).filter(([name]) => isLibrarySetting(name));
    if (ofLibraries.length === 0) return;
    const allowed = this.#computes.allowedExtensions;
    const launcher = await this.#confinement.launcherFor(installation.binDir);
    const host = { installation, user: this.#user, runDir: this.#runDir, launcher };
    const libraries = allowedLibraryFiles(installation, allowed);
    await checkLibrarySettings(host, libraries, allowed, Object.fromEntries(ofLibraries));
  }

  async allowExtensions(names: readonly string[]): Promise<void> {
    this.#computes.allowExtensions(names);
  }

  async extensions(pgVersion: number, pgBuild?: PgBuildName): Promise<readonly Extension[]> {
    return extensionsOf(await this.#installations.of(pgVersion, pgBuild), this.#computes.allowedExtensions);
  }

  async icuCollations(pgVersion: number, pgBuild?: PgBuildName): Promise<IcuCollations> {
    const installation = await this.#installations.of(pgVersion, pgBuild);
    const launcher = await this.#confinement.launcherFor(installation.binDir);
    const reading =
      this.#icuCollations.get(installation.binDir) ??
      readIcuCollations(installation, this.#user, this.#runDir, launcher);
    this.#icuCollations.set(installation.binDir, reading);
    reading.catch(() => this.#icuCollations.delete(installation.binDir));
    return reading;
  }

  async preloadLibraries(pgVersion: number, pgBuild?: PgBuildName): Promise<readonly PreloadLibrary[]> {
    return preloadLibrariesOf(await this.#installations.of(pgVersion, pgBuild), this.#computes.allowedExtensions);
  }
}
