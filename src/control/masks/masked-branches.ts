/**
 * Creates and refreshes masked branches. A masked branch has no parent, and only refreshes write it. It stays in the
 * state `init` until its first copy is complete.
 *
 * A refresh applies the source's changes (incremental-refresh.ts). If that is not possible, for example after a restore
 * of the source, it copies everything again (full-copy.ts). Either way, new rules are stored only together with the
 * data that they produced, and child branches do not change.
 */
import { randomBytes } from 'node:crypto';
import { describeRisks, isAccepted, RiskError } from '../../api/access/risks.ts';
import { type Job, JobCancelled } from '../../api/jobs/job.ts';
import { hasMovingFilter, type MaskOutcome, type MaskProgress } from '../../api/masker/masker.ts';
import { MASK_VERSION, type MaskRules } from '../../api/masks/rules.ts';
import type { MaskRun } from '../../api/v2/masks/masks.ts';
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { quoteForShell } from '../../base/format.ts';
import { protectionOf } from '../access/restriction.ts';
import { assertMayExpire, expiryAt } from '../branches/branch-expiry.ts';
import { insertBranch, rootTimeline } from '../branches/branch-row.ts';
import { type BranchCreateOptions, refuseUnsupported } from '../branches/branches.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { type Consent, requireAccepted } from '../core/consent.ts';
import { newBranchId } from '../core/ids.ts';
import { requireClusterVersion } from '../metadata/settings.ts';
import { hasTransactionEnded } from '../diff/changed-pages.ts';
import { lastRetained } from '../diff/merge-base.ts';
import { postgresOf } from '../metadata/branch-versions.ts';
import { hasMaskedTimeline, isUnsettled } from '../metadata/managed-branches.ts';
import type { BranchRow, OperationRow, ProjectRow } from '../metadata/metadata.ts';
import { applyNewRules, correctsAttempt } from './attempted-rules.ts';
import { momentRisks, type Publication, REPLACED, requireSafe, withAcceptances } from './exposures.ts';
import { copyInFull } from './full-copy.ts';
import { applyChanges, rollBack } from './incremental-refresh.ts';
import { inspect, tryCopy } from './inspection.ts';
import { INTERRUPTED, interruptedCopy } from './interrupted-copy.ts';
import {
  type AcceptedExposures,
  headOfSource,
  type Masked,
  maskedBranches,
  type MaskParts,
  sourceOf,
  type SourceState,
  storedReview,
  storedRules,
  storeRules,
} from './mask-records.ts';
import { adoptProposedRules } from './proposed-rules.ts';
import { recordRuleVersion } from './rule-versions.ts';

/** The most scheduled refreshes that run at once. Each needs up to three computes. */
const SCHEDULED_AT_ONCE_MAX = 2;

interface MaskedCreateOptions extends Pick<BranchCreateOptions, 'name' | 'protected' | 'expires_at' | 'annotation'> {
  readonly refreshSeconds?: number | null | undefined;
  /** The result of `tryNew`. */
  readonly secret?: string;
}

export interface RefreshOptions {
  /** Returns the rules for the given state of the source. The default is the stored rules. */
  readonly rules?: ((state: SourceState) => Promise<MaskRules>) | undefined;
  readonly unreviewed?: Publication['unreviewed'];
  /** The consent of a maintainer of the source. By default, the refresh accepts no risk. */
  readonly consent?: Consent | undefined;
  /** The result of `requireSafe`, if the rules of a new branch have just passed it and `tryNew`. */
  readonly accepted?: AcceptedExposures;
  /** Called once the refresh can no longer be rejected for a risk. */
  readonly onAccepted?: () => void;
  readonly isFull?: boolean | undefined;
  readonly onProgress?: ((text: string) => void) | undefined;
}

export class MaskedBranches {
  readonly #parts: MaskParts;
  #scheduledCount = 0;
  #isClosed = false;

  constructor(parts: MaskParts) {
    this.#parts = parts;
  }

  /** Throws if the first copy of a new branch would fail on a sample. Returns the secret that the branch must get. */
  async tryNew(state: SourceState, rules: MaskRules): Promise<string> {
    const secret = newSecret();
    await tryCopy(this.#parts, state, { rules, secret, atMs: state.atMs });
    return secret;
  }

  /** Inserts an empty masked branch. Its first `refresh` fills it. */
  create(
    project: ProjectRow,
    source: BranchRow,
    options: MaskedCreateOptions,
    endpointOptions: readonly EndpointOptions[],
  ): BranchRow {
    const { context, branches, endpoints } = this.#parts;
    const { metadata, secrets, now } = context;
    this.requireSupported(source);
    refuseUnsupported({}, endpointOptions);
    const [id, at] = [newBranchId(), now()];
    return metadata.transaction(() => {
      branches.refuseNameInUse(project.id, options.name);
      const branch = insertBranch(metadata, {
        ...{ id, project_id: project.id, name: options.name ?? id, created_at: at, init_source: 'masked' },
        ...rootTimeline(),
        ...postgresOf(source),
        annotation: JSON.stringify(options.annotation ?? {}),
        ...protectionOf(metadata, options),
        ...expiryAt(options.expires_at, at),
      });
      metadata.insert('masked_branches', {
        ...{ id, source_branch_id: source.id, refresh_seconds: options.refreshSeconds ?? null },
        sealed_secret: secrets.seal(options.secret ?? newSecret(), secretContext(id)),
        ...{ source_timeline_id: null, source_lsn: null, source_at: null },
        ...{ operation_id: null, started_at: null, ended_at: null, error: null },
      });
      metadata.insert('masking_rules', { id, rules: null, neon_rules: null, review: null, proposed: null });
      for (const each of endpointOptions) endpoints.records.insert(project, id, each);
      return assertMayExpire(metadata, branch);
    });
  }

  /** Throws unless the branch can be the source of a masked branch now. */
  requireSupported(source: BranchRow): void {
    requireAllowed(this.#parts.context.metadata, source, 'mask');
  }

  /** Returns the masked branch, or throws if the branch is not masked. */
  get(projectId: string, branchId: string): Masked {
    const { metadata } = this.#parts.context;
    const branch = this.#parts.branches.get(projectId, branchId);
    const mask = hasMaskedTimeline(branch) ? metadata.byId('masked_branches', branch.id) : undefined;
    if (mask !== undefined) return { branch, mask };
    const parent = metadata.byId('branches', branch.parent_id);
    const next =
      parent?.init_source === 'masked'
        ? `refresh its parent ${parent.name}, and then reset this branch`
        : 'create one with "strata branches create NAME --masked RULES"';
    throw new StrataError('bad-request', `branch ${branch.name} is not a masked branch: ${next}`);
  }

  /** Like `get`, but also throws for a masked copy that clients can write. */
  refreshable(projectId: string, branchId: string): Masked {
    const masked = this.get(projectId, branchId);
    if (masked.branch.init_source === 'masked') return masked;
    const reason = 'it was created with a read-write endpoint, and a new copy would discard its changes';
    throw new StrataError('conflict', `cannot refresh branch ${masked.branch.name}, because ${reason}: create another`);
  }

  /** Brings the branch up to date with its source, after any refresh of it that is already running. */
  async refresh({ project_id: projectId, id }: BranchRow, options: RefreshOptions = {}) {
    const { metadata, operations } = this.#parts.context;
    const isFirst =
      this.refreshable(projectId, id).branch.state === 'init' && !operations.locks.isQueueBusy('masks', id);
    const job = operations.job(operations.begin(isFirst ? 'mask_copy' : 'mask_refresh', { projectId, branchId: id }));
    // Neon's clients learn of a cancellation only from the branch's status, so their refresh must take its turn.
    const signal = metadata.byId('masking_rules', id)!.neon_rules === null ? job.signal : undefined;
    try {
      await operations.locks.turn(job.id, signal);
      await rollBack(this.#parts, this.refreshable(projectId, id).branch);
      return { run: await this.#run(job, this.refreshable(projectId, id), options), operationId: job.id };
    } catch (error) {
      // A refresh that ends before its turn leaves the branch's status alone.
      if (operations.running(job.id) !== undefined) operations.fail(job.id, toStrataError(error).message);
      throw error;
    }
  }

  /** Ends a refresh that a crash interrupted. The periodic `look()` rolls back what it wrote, and repeats it. */
  endInterrupted({ id, branch_id: branchId, committed_at: committedAt }: OperationRow): void {
    const { metadata, operations } = this.#parts.context;
    const error = (operations.job(id).signal.reason as Error | undefined) ?? new Error(INTERRUPTED);
    metadata.transaction(() => {
      if (committedAt === null) operations.fail(id, error.message);
      else operations.finish(id);
      const wasQueued = metadata.byId('masked_branches', branchId)?.operation_id !== id;
      if (!wasQueued) this.#end(branchId!, committedAt === null ? error : undefined);
    });
  }

  /** Starts the refreshes that are due or were interrupted, and cancels those of deleted branches. */
  look(): void {
    const { metadata, operations, now } = this.#parts.context;
    const all = maskedBranches(metadata);
    for (const [id, running] of this.#refreshes()) {
      if (!all.some(({ branch }) => branch.id === id)) running.cancel(new StrataError('conflict', 'it was deleted'));
    }
    for (const { branch, mask } of all.toSorted((a, b) => (a.mask.started_at ?? 0) - (b.mask.started_at ?? 0))) {
      if (operations.locks.isQueueBusy('masks', branch.id) || this.#isClosed) continue;
      if (isUnsettled(metadata, branch)) {
        const settled = operations.locks.hold('mask_rollback', { branchId: branch.id }, () =>
          rollBack(this.#parts, branch),
        );
        operations.inBackground(`rollback of a refresh of branch ${branch.id}`, settled);
        continue;
      }
      // Do not repeat an interrupted refresh of a branch that has rules of Neon's API, because only the `anonymize`
      // request applies those.
      const isRepeated = mask.error === INTERRUPTED && metadata.byId('masking_rules', branch.id)!.neon_rules === null;
      if (isRepeated && branch.state === 'init' && storedRules(metadata, branch.id) === undefined) {
        // The rules were lost with the request, so the first copy cannot be repeated.
        this.#parts.branches.remove(branch);
        continue;
      }
      const dueMs = isRepeated ? 0 : (mask.ended_at ?? Infinity) + (mask.refresh_seconds ?? Infinity) * 1000;
      if (dueMs > now() || this.#scheduledCount >= SCHEDULED_AT_ONCE_MAX) continue;
      this.#scheduledCount++;
      const refreshed = this.refresh(branch).finally(() => this.#scheduledCount--);
      operations.inBackground(`scheduled refresh of branch ${branch.id}`, refreshed);
    }
  }

  /** Cancels the running refreshes. The next start of the platform repeats them. */
  close(): void {
    this.#isClosed = true;
    for (const [, running] of this.#refreshes()) running.cancel(new StrataError('unavailable', INTERRUPTED));
  }

  /** Returns the running refreshes, each with the ID of its branch. */
  #refreshes(): [string, Job][] {
    const { operations } = this.#parts.context;
    return operations.locks
      .claims(({ queue }) => queue === 'masks')
      .flatMap(({ refs, operationId: id, isWaiting }) =>
        id && !isWaiting ? [[refs.branchId!, operations.job(id)]] : [],
      );
  }

  #run(running: Job, masked: Masked, options: RefreshOptions): Promise<MaskRun> {
    const { context, endpoints } = this.#parts;
    const { metadata, operations, now } = context;
    const { id } = masked.branch;
    metadata.update('masked_branches', id, { operation_id: running.id, started_at: now() });
    const work = async () => {
      const run = await this.#bringUpToDate(masked, options, running).catch(async (error: unknown) => {
        // If the rollback fails too, the periodic `look()` retries it.
        if (!this.#isClosed) await rollBack(this.#parts, masked.branch).catch(() => {});
        throw error;
      });
      // Start the new copy once, so that it has its own passwords before a client or a child branch needs them.
      if (run.method === 'copy') await endpoints.catalogSync.refreshOrWake(metadata.byId('branches', id)!);
      return run;
    };
    return operations.run(running.id, work, {
      onFinished: () => this.#end(id),
      onFailed: (error) => this.#end(id, error, options.rules !== undefined),
    });
  }

  /**
   * Cancelling, or declining the risks of new rules, keeps the previous status or removes a new branch. Neon's clients
   * would take that for a success.
   */
  #end(id: string, failure?: Error, hasNewRules = false): void {
    const { metadata, now } = this.#parts.context;
    const branch = metadata.byId('branches', id);
    let error = failure === undefined ? null : this.#isClosed ? INTERRUPTED : failure.message;
    const hasFile = branch?.deleted_at === null && metadata.byId('masking_rules', id)!.neon_rules === null;
    if (hasFile && failure instanceof RiskError && !this.#isClosed) {
      const next = `run "strata branches refresh ${quoteForShell(branch.name)}", with --rules if you change a rule`;
      error = `${describeRisks(failure.risks)}\nto continue, ${next}`;
    }
    if (hasFile && (failure instanceof JobCancelled || (failure instanceof RiskError && hasNewRules))) {
      const before = metadata.byId('masked_branches', id)!.error;
      if (branch.state !== 'init') error = before === INTERRUPTED ? null : before;
      else this.#parts.branches.remove(branch);
    }
    metadata.update('masked_branches', id, { operation_id: null, ended_at: now(), error });
  }

  async #bringUpToDate(masked: Masked, options: RefreshOptions, running: Job): Promise<MaskRun> {
    const onProgress = ({ database, step, rowCount }: MaskProgress): void => {
      const text = `masking database ${database} (${step}), ${rowCount.toLocaleString('en')} rows so far`;
      running.progress = () => text;
      options.onProgress?.(text);
    };
    const watcher = { signal: running.signal, onProgress };
    const parts = this.#parts;
    const { context, endpoints } = parts;
    const { metadata } = context;
    const { branch, mask } = masked;
    // During a cluster's upgrade, a worker can have other masks.
    requireClusterVersion(metadata, 'apply masking rules');
    const head = await headOfSource(parts, sourceOf(metadata, masked));
    const interrupted = options.rules === undefined ? interruptedCopy(metadata, branch, head) : undefined;
    const state = interrupted?.state ?? head;
    const previousRules = storedRules(metadata, branch.id);
    const given = (await options.rules?.(state)) ?? previousRules;
    if (given === undefined) {
      throw new StrataError('conflict', `branch ${branch.name} has no rules yet: refresh it with --rules`);
    }
    const { rules, dequeue } = await adoptProposedRules(parts, branch.id, state, given);
    const { consent = { acceptance: {}, taken: [] }, unreviewed } = options;
    const lineage = parts.branches.points.lineageOf(state.source);
    let review = storedReview(metadata, branch.id);
    const base = { timelineId: mask.source_timeline_id!, lsn: mask.source_lsn! };
    const hasSameRules = JSON.stringify(rules) === JSON.stringify(previousRules);
    let reason = branch.state === 'init' ? undefined : await this.#copyReason(masked, options, state, rules);
    const isIncremental = branch.state !== 'init' && reason === undefined && hasSameRules;
    const isCurrent =
      isIncremental &&
      !hasMovingFilter(review?.tables ?? []) &&
      !(await hasTransactionEnded(context.storage, base, state.lsn));
    const isGiven = options.rules !== undefined;
    const hasNothingToDecide =
      isCurrent && review?.lineage === lineage && review.isSearched && !consent.acceptance.accept_exposed;
    const searchedLsn = isIncremental && review?.isSearched ? base.lsn : undefined;
    const publication = { rules, isGiven, unreviewed, searchedLsn, branch, consent };
    const accepted = options.accepted ?? (hasNothingToDecide ? {} : await requireSafe(parts, state, publication));
    const moments = hasNothingToDecide ? [] : momentRisks(parts, state, rules, review);
    // `options.accepted` is from an earlier state of the source.
    requireAccepted(moments, { ...consent, taken: [] });
    const acceptedMoments = [...(review?.acceptedMoments ?? []), ...moments.map(({ subject }) => subject!)];
    options.onAccepted?.();
    const exposures = () => ({
      acceptedExposures: withAcceptances(metadata, branch.id, accepted, rules),
      ...(acceptedMoments.length > 0 && { acceptedMoments }),
    });
    if (branch.state === 'init' && (review === undefined || isGiven)) {
      review ??= { lineage, tables: (await inspect(parts, state, { rules })).reviewedTables };
      // Store the rules now, so that the copy can continue after a crash. An earlier attempt had other rules.
      storeRules(metadata, branch.id, rules, { ...review, ...exposures(), copy: undefined });
    }
    const acceptsReplaced = isAccepted(consent.acceptance, REPLACED);
    const secret = context.secrets.open(mask.sealed_secret, secretContext(mask.id));
    const job = {
      ...{ rules, secret, acceptsReplaced, maskVersion: MASK_VERSION, atMs: state.atMs },
      ...{ previousRules: previousRules ?? rules, reviewedTables: review?.tables ?? [] },
      acceptedTexts: review?.acceptedTexts,
    };
    const record = (outcome: Pick<MaskOutcome, 'reviewedTables' | 'acceptedTexts'>) => {
      const acceptedTexts = { ...job.acceptedTexts, ...outcome.acceptedTexts };
      const tables = outcome.reviewedTables;
      storeRules(metadata, branch.id, rules, {
        ...{ lineage, tables, maskVersion: MASK_VERSION, acceptedTexts, isSearched: true },
        ...exposures(),
      });
      dequeue();
      const { timelineId, lsn, atMs } = state;
      metadata.update('masked_branches', branch.id, {
        source_timeline_id: timelineId,
        source_lsn: lsn,
        source_at: atMs,
      });
    };
    const onWritten = (outcome: MaskOutcome, fromLsn: number) => {
      record(outcome);
      recordRuleVersion(metadata, metadata.byId('branches', branch.id)!, fromLsn, state, rules, outcome.reviewedTables);
      const isWritable = branch.state === 'init' && endpoints.records.writerOf(branch.id) !== undefined;
      if (isWritable) metadata.update('branches', branch.id, { init_source: 'anonymized' });
    };
    const refresh = { branch, state, job, running, watcher, onWritten };
    const copy = async () => {
      if (branch.state === 'init' && !interrupted && !options.accepted) await tryCopy(parts, state, job);
      return runOf('copy', await copyInFull(parts, refresh, interrupted));
    };
    if (branch.state === 'init') return copy();
    if (isCurrent) {
      record(job);
      return runOf('none');
    }
    if (reason === undefined) {
      const outcome = await (hasSameRules ? applyChanges : applyNewRules)(parts, { ...refresh, base });
      if (!('needsCopy' in outcome)) return runOf('changes', outcome);
      reason = outcome.needsCopy;
    }
    return { ...(await copy()), copy_reason: reason };
  }

  /** Returns why a branch that has data cannot get only the source's changes, if that is known without the worker. */
  async #copyReason({ branch, mask }: Masked, options: RefreshOptions, state: SourceState, rules: MaskRules) {
    const { context } = this.#parts;
    const base = { timelineId: mask.source_timeline_id!, lsn: mask.source_lsn! };
    const { tables = [], maskVersion } = storedReview(context.metadata, branch.id) ?? {};
    if (options.isFull === true) return 'it was requested';
    if (base.timelineId !== state.timelineId) return 'the source was restored, reset, upgraded or copied again';
    if (base.lsn > state.lsn || (await lastRetained(context, base))?.point.lsn !== base.lsn) {
      return 'the last copied state of the source is no longer kept';
    }
    if (maskVersion !== MASK_VERSION) return 'an upgrade of Strata has changed the masks';
    const isCorrection = correctsAttempt(context.metadata, branch.id, rules, tables);
    return isCorrection ? 'a failed refresh may have written values that these rules hide' : undefined;
  }
}

function newSecret(): string {
  return randomBytes(32).toString('base64url');
}

function secretContext(branchId: string): string {
  return `masking secret ${branchId}`;
}

function runOf(method: MaskRun['method'], outcome?: MaskOutcome): MaskRun {
  return {
    method,
    written_rows: outcome?.writtenRowCount ?? 0,
    deleted_rows: outcome?.deletedRowCount ?? 0,
    schema_changed: outcome?.hasSchemaChanged ?? false,
    notes: outcome?.notes ?? [],
  };
}
