/**
 * The requests that start, change and end the following of an outside Postgres (docs/internals/follow.md). A follow is
 * a new project whose default branch only the source writes. follow-reconciler.ts does the work that the rows describe.
 */
import { AsyncResource } from 'node:async_hooks';
import { randomBytes } from 'node:crypto';
import type { Job } from '../../api/jobs/job.ts';
import {
  type CutoverOptions,
  type CutoverResult,
  type FollowFinding,
  withBoundNames,
} from '../../api/follow/follower.ts';
import type {
  ExclusionNames,
  FollowChange,
  FollowCheck,
  FollowCheckRequest,
  FollowRequest,
  Leftover,
  SourceRequest,
} from '../../api/v2/follow/follows.ts';
import type { Risk } from '../../api/access/risks.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { reportProgress } from '../../base/request-progress.ts';
import { within } from '../../base/time-limit.ts';
import type { CheckRequest, CheckResult } from '../../follow/check/check.ts';
import type { Marks } from '../../follow/late-writes/marks.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { protectionOf } from '../access/restriction.ts';
import { DEFAULT_ROLE_NAME } from '../core/identifiers.ts';
import { replicaOf } from '../endpoints/replicas.ts';
import { CUT_OVER, followOf, lastFollowOf, uncopiedError } from '../metadata/follows.ts';
import { type Consent, currentConsent, requireAccepted } from '../core/consent.ts';
import type { BranchRow, FollowRow } from '../metadata/metadata.ts';
import { CutoverGate } from './cutover-gate.ts';
import { deviationRecorder } from './deviations.ts';
import { FollowReconciler } from './follow-reconciler.ts';
import { exclusionsOf, FollowRecords, mayResume, slotServerOf } from './follow-records.ts';
import { describeFinding, type FollowParts, type FollowRun, targetDatabase, withCopyAt } from './follow-run.ts';
import { needsAttention, newWatch } from './late-writes.ts';
import { type PlannedCopy, replaceTimeline } from './new-copy.ts';
import { platformFacts } from './platform-facts.ts';
import { SessionHistory } from './session-history.ts';
import { loadSourceCode } from './source-code.ts';
import { addLibraries, startJobs } from './source-libraries.ts';

const OLD_SOURCE_TIMEOUT_MS = 10_000;
const LATE_WRITES_TIMEOUT_MS = 5_000;
/** Longer than it takes to stop an engine. If the cutover fails meanwhile, following resumes after this time. */
const HANDOVER_MS = 15_000;

export interface CutoverRequest extends Pick<CutoverOptions, 'comparesChecksums' | 'timeoutMs'> {
  /** How long to look for writes to the source afterwards. */
  readonly watchMs: number;
  /** Runs in the transaction that makes the branch writable. */
  readonly onSwitch: () => void;
}

interface VerifiedCutover extends CutoverResult, Pick<CutoverRequest, 'watchMs' | 'onSwitch'> {
  readonly job: Job;
  readonly marks?: Marks | undefined;
}

type CopyRequest = Omit<CheckRequest, 'slot'>;

export class Follows {
  readonly records: FollowRecords;
  readonly reconciler: FollowReconciler;
  readonly #parts: FollowParts;
  /** The name of the next slot, by the source's database, so that a check can print configuration that names it. */
  readonly #nextSlots = new Map<string, string>();

  constructor(parts: FollowParts) {
    this.#parts = parts;
    this.records = new FollowRecords(parts.context);
    this.reconciler = new FollowReconciler(parts, this.records);
    parts.branches.stopFollowing = async ({ id }) => {
      const row = followOf(parts.context.metadata, id);
      if (row !== undefined) await this.reconciler.stopRun(row.id);
    };
  }

  /** Returns the follows that have not ended, except those of deleted branches. */
  list(): FollowRow[] {
    return this.records.all().filter((row) => row.ended_at === null && this.records.branchOf(row) !== undefined);
  }

  /** Also returns those whose source is watched after the cutover, or was written then. */
  listWithWatched(): FollowRow[] {
    const isShown = (row: FollowRow): boolean => row.ended_at === null || needsAttention(row);
    return this.records.all().filter((row) => isShown(row) && this.records.branchOf(row) !== undefined);
  }

  /** Returns the project's follow, even if it has ended. */
  get(projectId: string): FollowRow {
    const { name } = this.#parts.projects.get(projectId);
    const row = lastFollowOf(this.#parts.context.metadata, projectId);
    if (row !== undefined && this.records.branchOf(row) !== undefined) return row;
    throw new StrataError('not-found', `project ${name} follows no source`);
  }

  async check(request: FollowCheckRequest): Promise<FollowCheck> {
    return (await this.#check(await checkRequestOf(request))).report;
  }

  /** Creates the project. The first copy runs in the background. */
  async start(request: FollowRequest): Promise<{ row: FollowRow; check: FollowCheck }> {
    const { context, projects, branches, catalog } = this.#parts;
    const { metadata, operations } = context;
    const { name, restricted = true } = request;
    const asked = await checkRequestOf(request);
    const { copy, report } = await this.#plan(asked);
    const { pgVersion, pgBuild } = copy;
    const isLogical = copy.method === 'logical';
    const template = isLogical ? await context.storage.ensureTemplate(pgVersion, pgBuild) : undefined;
    let row: FollowRow | undefined;
    const options = { name, pg_version: pgVersion, pg_build: pgBuild, branch: { name, outbound_connections: false } };
    const inserted = await projects.insertWith(
      options,
      'create_timeline',
      template,
      ({ branch, endpoint, operationId }) => {
        if (this.list().some((each) => projects.get(each.project_id).name === name)) {
          throw new StrataError('conflict', `project ${name} already follows a source: choose another name`);
        }
        row = this.records.insert(branch, { ...copy, copyJobs: request.copy_jobs });
        addLibraries(metadata, branch.project_id, copy.libraries);
        catalog.insertDatabase(branch.id, copy.database, DEFAULT_ROLE_NAME);
        metadata.update('branches', branch.id, {
          ...protectionOf(metadata, { restricted }),
          follow_method: copy.method,
          // The branch is a copy until a cutover, which then keeps the source's slot names.
          own_slots: null,
        });
        if (isLogical) return metadata.update('endpoints', endpoint.id, { type: 'read_only' });
        // The physical engine creates the timeline, and its branch stays `init` until the base backup is complete.
        metadata.update('branches', branch.id, { catalog_is_seen: 0, copies_subscriptions: 1 });
        operations.finish(operationId);
      },
    );
    if (isLogical) await branches.finishCreate(inserted.operationId, inserted.branch.id);
    this.reconciler.reconcile();
    return { row: row!, check: report };
  }

  /** Changes the settings that the request has. Resolves to what is left on a previous server. */
  async change(projectId: string, { copy_jobs: jobs, ...request }: FollowChange): Promise<Leftover[]> {
    const { connection_string: text } = request;
    if (text === undefined && (jobs === undefined || request.certificates !== undefined)) {
      throw new StrataError('bad-request', 'specify connection_string, or only copy_jobs');
    }
    if (jobs !== undefined && this.get(projectId).method === 'physical') {
      throw new StrataError('bad-request', 'cannot set the number of jobs: the physical method copies in one session');
    }
    const left = text === undefined ? [] : await this.#changeSource(projectId, { ...request, connection_string: text });
    if (jobs === undefined) return left;
    await this.#exclusively(projectId, (row, branch) =>
      this.#withEngineStopped(row, branch, async () => this.records.update(row.id, { copy_jobs: jobs })),
    );
    return left;
  }

  /** Stores another address or password for the same database. Resolves to what is left on the previous server. */
  #changeSource(projectId: string, request: SourceRequest): Promise<Leftover[]> {
    return this.#exclusively(projectId, async (row) => {
      const { readSourceConnection, sourceLabel, withSource, identifyServer, isOtherServer, readSlot } =
        await loadSourceCode();
      const old = this.records.sourceOf(row);
      const connection = readSourceConnection(request.connection_string, request.certificates);
      const label = sourceLabel(connection);
      const refuse = (why: string) => new StrataError('bad-request', `cannot change the source to ${label}: ${why}`);
      if (connection['dbname'] !== old['dbname']) throw refuse(`the branch follows the database ${old['dbname']}`);
      const isMoved = ['host', 'hostaddr', 'port'].some((name) => connection[name] !== old[name]);
      const [{ server, slot }, before] = await Promise.all([
        withSource(connection, async (client) => ({
          server: await identifyServer(client),
          slot: await readSlot(client, row.id),
        })).catch((error: unknown) => Promise.reject(refuse(toStrataError(error).message))),
        isMoved ? within(OLD_SOURCE_TIMEOUT_MS, withSource(old, identifyServer)).catch(() => undefined) : undefined,
      ]);
      if (row.method === 'logical' && server.isStandby) throw refuse('it is a standby; promote it first');
      // While following still works, check that the new address can continue it, so that a wrong address does not cause
      // the slot to be dropped.
      if (before !== undefined && before.instance !== server.instance && row.stopped_at === null) {
        const advice = 'follow it as a new project';
        if (before.system !== server.system) throw refuse(`it is neither the source nor its standby; ${advice}`);
        if (row.method === 'logical' && slot === undefined) throw refuse(`it lacks the slot ${row.id}; ${advice}`);
      }
      const [holder, hasSlot] = [slotServerOf(row), slot !== undefined];
      // A promoted standby can have a copy of a logical slot.
      const isCopy = row.method === 'logical' && holder !== undefined && isOtherServer(holder, server);
      const isSameServer = !isMoved || (before ? before.instance === server.instance : hasSlot && !isCopy);
      if (row.stopped_at === null ? isMoved || !isSameServer : mayResume(row)) {
        const { checkWalLimit } = await import('../../follow/check/check.ts');
        requireAccepted(findingRisks(await checkWalLimit(connection)));
      }
      return this.reconciler.changeSource(row.id, { source: { connection, label }, server, isSameServer, hasSlot });
    });
  }

  /** Starts a new copy in the background. `exclusions` replaces the previous ones. */
  copyAgain(projectId: string, exclusions: ExclusionNames | undefined, copyJobs?: number): Promise<Leftover[]> {
    return this.#exclusively(projectId, async (row, branch) => {
      const { copy } = await this.#plan({
        source: this.records.sourceOf(row),
        method: row.method,
        pgVersion: row.method === 'logical' ? branch.pg_version : undefined,
        pgBuild: row.method === 'logical' ? (branch.pg_build ?? undefined) : undefined,
        ...(branch.pg_build !== null && { present: { pgVersion: branch.pg_version, pgBuild: branch.pg_build } }),
        ...{ exclusions, previousExclusions: exclusionsOf(row) },
      });
      const next = { ...copy, copyJobs: copyJobs ?? row.copy_jobs };
      await this.#withEngineStopped(row, branch, () => replaceTimeline(this.#parts, row, next));
      return this.reconciler.settle(projectId);
    });
  }

  /** Ends following only if the request accepts every note of the verification, such as a table that is left out. */
  async cutover(projectId: string, { watchMs, onSwitch, ...options }: CutoverRequest, signal: AbortSignal) {
    const consent = currentConsent();
    const { row, branch } = this.#following(projectId);
    this.#parts.context.operations.locks.check('cutover', { branchId: branch.id });
    const run = this.reconciler.runOf(row.id);
    if (row.stopped_at !== null || run === undefined) {
      const reason = row.stop_message ?? 'try again in a moment';
      throw new StrataError('conflict', `cannot cut over, because following has stopped: ${reason}`);
    }
    if (row.copied_at === null) throw uncopiedError(branch);
    return this.#parts.context.operations.perform('cutover', { projectId, branchId: branch.id }, async (job) => {
      await job.step('verify');
      // The engine reports from another process, so its calls arrive outside this request's context.
      const onStep = AsyncResource.bind((text: string) => {
        job.progress = () => text;
        reportProgress(text);
      });
      if (row.method === 'physical') await this.#checkContents(row, run, consent, onStep);
      await run.inspectApplication(true);
      await using gate = new CutoverGate({
        ...{ source: this.records.sourceOf(row), method: row.method, consent, timeoutMs: options.timeoutMs, onStep },
        history: this.reconciler.watchOf(row.id)?.sessions ?? new SessionHistory(),
      });
      const risks = await gate.begin();
      const { computeAdmin } = this.#parts.context;
      const withCopy: CutoverOptions['withCopy'] = (lsn, use) =>
        withCopyAt(this.#parts, row, lsn, (id) => use((...request) => computeAdmin.summarizeTables(id, ...request)));
      const checkNotes = (notes: readonly string[]): void => {
        run.cutoverNotes = notes;
        requireAccepted([...noteRisks(notes), ...risks], consent);
      };
      if (row.method === 'logical') requireAccepted(risks, consent);
      let marks: Marks | undefined;
      // The engine verifies afterwards that the source is unchanged, so the last marks are those of the branch.
      const mayFinish = async (silentMs: number): Promise<boolean> => {
        if (!(await gate.mayFinish(silentMs))) return false;
        if (watchMs > 0) marks = await this.reconciler.lateWrites.readMarks(this.records.find(row.id)!, signal);
        return true;
      };
      const result = await run.cutover(
        {
          ...options,
          mayFinish,
          ...(row.method === 'physical' ? { withCopy, checkNotes } : { holdMs: HANDOVER_MS }),
        },
        onStep,
        AbortSignal.any([signal, job.signal]),
      );
      requireAccepted(noteRisks(result.notes), consent);
      signal.throwIfAborted();
      await job.step('switch');
      await this.#withEngineStopped(row, branch, () =>
        this.#makeWritable(row, branch, { ...result, job, watchMs, onSwitch, marks }),
      );
      return { ...result, left: await this.reconciler.settle(projectId) };
    });
  }

  /** Runs before the application is stopped. Equal pages do not show that Strata's Postgres can use them. */
  async #checkContents(row: FollowRow, run: FollowRun, consent: Consent, onStep: (text: string) => void) {
    const { findings, changesCollations } = await run.inspectContents();
    const obstacles = findings.filter(({ kind }) => kind === 'obstacle').map(describeFinding);
    if (obstacles.length > 0) throw new StrataError('conflict', `cannot cut over, because ${obstacles.join('; ')}`);
    requireAccepted(noteRisks(findings.map(describeFinding)), consent);
    if (!changesCollations) return;
    // A row that is invalid under the other collations would keep the branch from starting after the cutover.
    onStep('testing the rebuild of the indexes in a copy; the application can keep running');
    await withCopyAt(
      this.#parts,
      row,
      await this.#parts.context.storage.headLsn(row.timeline_id),
      async () => {},
      'read',
    );
  }

  /** Waits briefly for the writes that the source has had since the cutover. A failure shows in the status. */
  async readLateWrites(projectId: string, comparesMarks = true): Promise<void> {
    const reading = this.reconciler.lateWrites.read(this.get(projectId).id, comparesMarks);
    await within(LATE_WRITES_TIMEOUT_MS, reading).catch(() => {});
  }

  /**
   * Ends following without verification, and makes the branch writable. If the first copy is incomplete, it is
   * cancelled instead. After a cutover, it ends the watch for later writes.
   */
  async stopFollowing(projectId: string): Promise<{ left: Leftover[]; isProjectDeleted: boolean }> {
    const last = this.get(projectId);
    if (needsAttention(last)) {
      await this.readLateWrites(projectId);
      this.reconciler.lateWrites.dismiss(last.id);
      return { left: await this.reconciler.settle(projectId), isProjectDeleted: false };
    }
    return this.#exclusively(projectId, async (row, branch) => {
      await this.#withEngineStopped(row, branch, async () => {
        if (this.records.find(row.id)!.copied_at !== null) await this.#makeWritable(row, branch);
        else this.records.stop(row.id, 'cancelled', 'the copy was cancelled');
      });
      const isProjectDeleted = this.reconciler.cancelCopy(projectId);
      return { left: await this.reconciler.settle(projectId), isProjectDeleted };
    });
  }

  /** The branch's endpoint keeps its ID and address, so its connection string stays valid. */
  async #makeWritable(row: FollowRow, branch: BranchRow, cutover?: VerifiedCutover): Promise<void> {
    const { context, endpoints } = this.#parts;
    const { metadata, storage, now } = context;
    const jobSettings = cutover?.jobSettings;
    let branchLsn: Lsn | undefined;
    const change = (): void => {
      cutover?.job.commit();
      this.records.end(row.id);
      if (cutover !== undefined) {
        const watch =
          cutover.watchMs === 0
            ? null
            : newWatch(now() + cutover.watchMs, cutover.verifiedLsn, branchLsn, cutover.marks);
        this.records.update(row.id, { stop_reason: CUT_OVER, watch });
        cutover.onSwitch();
      }
      metadata.update('branches', branch.id, {
        follow_method: null,
        ...(cutover === undefined ? { own_slots: '[]' } : { allows_outbound: 1 }),
        copies_subscriptions: 1,
        catalog_is_seen: 0,
        updated_at: now(),
      });
      const first = endpoints.records.ofBranch(branch.id).find((each) => replicaOf(each) === undefined);
      if (first !== undefined && jobSettings !== undefined) startJobs(metadata, first, jobSettings);
      if (row.method === 'physical') return;
      const writer = endpoints.records.writerOf(branch.id)!;
      endpoints.lifecycle.remove(writer, { isStopped: true });
      if (first === undefined) return;
      metadata.update('endpoints', first.id, { type: 'read_write', updated_at: now() });
      context.computeFiles.moveCache?.(writer.id, first.id);
    };
    await deviationRecorder(context, this.records, row)([]);
    const endWrites = async (): Promise<void> => {
      await storage.endWrites(branch.timeline_id);
      // The physical engine has gone on relaying WAL since the verification.
      if (cutover !== undefined && row.method === 'physical') branchLsn = await storage.headLsn(branch.timeline_id);
    };
    return endpoints.catalogSync.restoreStopped([branch], endWrites, change);
  }

  /**
   * Runs `change` while the engine is stopped. The logical engine's endpoint is kept meanwhile, so that `change` can
   * shut its compute down cleanly.
   */
  #withEngineStopped<T>(row: FollowRow, branch: BranchRow, change: () => Promise<T>): Promise<T> {
    const paused = () => this.reconciler.whilePaused(row.id, change);
    return row.method === 'logical' ? this.#parts.endpoints.lifecycle.temporary.withWriter(branch, paused) : paused();
  }

  async #exclusively<T>(projectId: string, work: (row: FollowRow, branch: BranchRow) => Promise<T>): Promise<T> {
    const { row, branch } = this.#following(projectId);
    return this.#parts.context.operations.locks.hold('follow_change', { branchId: branch.id }, () => work(row, branch));
  }

  #following(projectId: string): { row: FollowRow; branch: BranchRow } {
    const row = this.get(projectId);
    const branch = this.records.branchOf(row)!;
    if (row.ended_at !== null) throw new StrataError('conflict', `branch ${branch.name} no longer follows its source`);
    return { row, branch };
  }

  async #check(request: CopyRequest): Promise<CheckResult & { slotName: string }> {
    const { checkSource } = await import('../../follow/check/check.ts');
    const { context } = this.#parts;
    const database = request.source['dbname']!;
    const name = this.#nextSlots.get(database) ?? newSlotName();
    this.#nextSlots.set(database, name);
    const slot = { name, ownerEpoch: context.ownership?.epoch ?? 0 };
    return { ...(await checkSource({ ...request, slot }, platformFacts(context))), slotName: name };
  }

  /** Returns `name` to only one of the requests whose checks have printed it. */
  #takeSlotName(database: string, name: string): string {
    return this.#nextSlots.get(database) === name && this.#nextSlots.delete(database) ? name : newSlotName();
  }

  /** Runs the check. Throws `bad-request` with its obstacles if no method is possible. */
  async #plan(request: CopyRequest): Promise<{ copy: PlannedCopy; report: FollowCheck }> {
    const { report, exclusions, released, libraries: needed, slotName } = await this.#check(request);
    if (report.method === undefined) {
      const obstacles = report.methods[0]!.findings.filter(({ kind }) => kind === 'obstacle');
      const reasons = obstacles.map(describeFinding);
      throw new StrataError('bad-request', `cannot follow ${report.source}: ${reasons.join('; ')}`);
    }
    const why = 'was excluded under another name, schema or parent, and would now be copied: exclude it too';
    requireAccepted([
      ...released.map((subject): Risk => ({ name: 'accept_included', subject, message: `table ${subject} ${why}` })),
      ...findingRisks(report.methods.find(({ method }) => method === report.method)!.findings),
    ]);
    const source = { connection: request.source, label: report.source };
    const pgVersion = report.pg_version!;
    const pgBuild = report.pg_build ?? null;
    const { computeAdmin } = this.#parts.context;
    const available = needed.length === 0 ? [] : await computeAdmin.preloadLibraries(pgVersion, pgBuild);
    const libraries = needed.filter((name) => available.some((each) => each.name === name));
    const database = targetDatabase(report.method, request.source);
    const copy = { method: report.method, source, exclusions, pgVersion, pgBuild, database, libraries };
    return { copy: { ...copy, slotName: this.#takeSlotName(request.source['dbname']!, slotName) }, report };
  }
}

export function exclusionNamesOf(row: FollowRow): Required<ExclusionNames> {
  const { schemas, tables, extensions } = withBoundNames(exclusionsOf(row));
  return { schemas, tables: tables.map(({ schema, name }) => `${schema}.${name}`), extensions };
}

export function noteRisks(notes: readonly string[]): Risk[] {
  return notes.map((note) => ({ name: 'accept_notes', subject: note, message: `the cutover has a note: ${note}` }));
}

function findingRisks(findings: readonly FollowFinding[]): Risk[] {
  return findings.flatMap((each) => (each.risk ? { name: each.risk, message: describeFinding(each) } : []));
}

function newSlotName(): string {
  return `strata_${randomBytes(8).toString('hex')}`;
}

async function checkRequestOf(request: FollowCheckRequest): Promise<CopyRequest> {
  const { readSourceConnection } = await loadSourceCode();
  const source = readSourceConnection(request.connection_string, request.certificates);
  return {
    source,
    method: request.method,
    pgVersion: request.pg_version,
    pgBuild: request.pg_build,
    exclusions: request.exclude ?? {},
  };
}
