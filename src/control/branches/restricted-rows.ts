/**
 * The rule for rows that go from a restricted branch to an open one. In strict mode, the receiver becomes restricted
 * and loses its passwords and connections, unless the request opens it by name. Otherwise the receiver stays open, the
 * response has a warning, and the audit log gets an entry. If an outsider (access/outsiders.ts) would lose the
 * receiver, or gain the rows although the request does not open them, the request must accept that risk.
 *
 * Operations do not call the rule. It runs before the commit of each metadata transaction that gives a branch a
 * timeline, lifts its restriction or recovers it, so the rows and the restriction arrive together. Only merges and
 * clients, which write rows with SQL, announce themselves with `admitMerge` and `admitTransfer`.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import type { Risk } from '../../api/access/risks.ts';
import type { BranchPoint } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { quoteForShell } from '../../base/format.ts';
import type { Access } from '../access/access.ts';
import { listedKindOf, originOf, restrictedOrigins } from '../access/exposure.ts';
import { Lineage, recordTransfer } from '../access/lineage.ts';
import { hasOutsiders, isUsedByOutsider, losesPasswords } from '../access/outsiders.ts';
import { isStrict, restrictCopies } from '../access/restriction.ts';
import { replacementNotes } from '../access/withdrawn-passwords.ts';
import { resumedEntry } from '../audit/automatic-changes.ts';
import type { Entity } from '../audit/request-audit.ts';
import type { AuditEntry } from '../core/audit-log.ts';
import { requireAccepted } from '../core/consent.ts';
import type { ControlContext } from '../core/context.ts';
import { renewCacheGroups, sharingAcross } from '../access/cache-sharing.ts';
import { isProductionHome } from '../core/production.ts';
import type { Catalog } from '../endpoints/catalog.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { maskedBranchesOf, ownerOfTimeline } from '../metadata/conditions.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import type { BranchRow, FormerBranches, Metadata } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';
import { homeOf, isShard, servingShards } from '../metadata/shard-layouts.ts';
import type { MergedPair } from './merge-records.ts';

/** What the rule knows of the current API request, and what it reports to it. */
export interface RowRequest {
  /** The name of the branch that the request opens to developers. */
  openedName?: string | undefined;
  readonly warnings: Set<string>;
  /** The suspensions that must end before the response. */
  readonly stops: Promise<void>[];
  auditEntry(entity: Entity): AuditEntry;
}

/** Restricted rows of `source` reach the open branch `branch`. */
interface Arrival extends MergedPair {
  /** True if no outsider could use the branch before this transaction, for example because it is new. */
  readonly isUnused?: boolean;
}

export class RestrictedRows {
  readonly requests = new AsyncLocalStorage<RowRequest>();
  readonly #context: ControlContext;
  readonly #catalog: Catalog;
  readonly #endpoints: Endpoints;

  constructor(context: ControlContext, catalog: Catalog, endpoints: Endpoints) {
    this.#context = context;
    this.#catalog = catalog;
    this.#endpoints = endpoints;
    context.metadata.guardBranches((former) => {
      this.#enforce(former);
      renewCacheGroups(context.metadata, former);
      for (const before of former.values()) if (before?.kind === 'branch') this.#separateCaches(before);
    });
  }

  /** Lets the current request give restricted rows to this open branch, which may not exist yet. */
  keepOpen(access: Access, branch: Pick<BranchRow, 'project_id' | 'restricted'> & { readonly name?: string }): void {
    const { name } = branch;
    access.require('branch.restrict', branch.project_id);
    if (name === undefined) throw new StrataError('bad-request', 'cannot open a branch without a name: specify one');
    if (branch.restricted === 1) {
      const advice = 'omit --open, and run "strata branches unrestrict" afterwards';
      throw new StrataError('conflict', `cannot keep branch ${name} open, because it is restricted: ${advice}`);
    }
    this.requests.getStore()!.openedName = name;
  }

  /**
   * Call this before a merge writes its target, whose head is `into`. Even a merge that fails leaves rows in the
   * target's pages. Even a merge of only the schema makes the source's state a merge base, which conflicts can quote.
   */
  async admitMerge(pair: MergedPair, into: BranchPoint, hasRows: boolean): Promise<void> {
    const { timeline_id: timelineId } = pair.source;
    await this.admitTransfer(pair, { timelineId, lsn: await this.#context.storage.headLsn(timelineId) }, into, hasRows);
  }

  /** Call this before SQL writes rows of the source's state `from` to the branch, whose head is `into`. */
  async admitTransfer(pair: MergedPair, from: BranchPoint, into: BranchPoint, hasRows = true): Promise<void> {
    const { metadata } = this.#context;
    const read = (): Arrival => ({ source: this.#row(pair.source.id), branch: this.#row(pair.branch.id) });
    const admit = (): void =>
      metadata.transaction(() => {
        const { source, branch } = read();
        if (hasRows || source.restricted === 1) recordTransfer(metadata, source.project_id, from, into);
        if (source.restricted > branch.restricted) this.#receive({ source, branch });
      });
    const { source, branch } = read();
    if (source.restricted <= branch.restricted || !this.#mustRestrict({ source, branch })) return admit();
    await this.#whileStopped(branch, admit);
    await Promise.all(this.requests.getStore()?.stops ?? []);
  }

  /** Adds the warnings about the passwords of recovered branches to the response of the current request. */
  warnOfPasswords(revived: readonly BranchRow[]): void {
    for (const warning of replacementNotes(this.#context.metadata, revived))
      this.requests.getStore()?.warnings.add(warning);
  }

  #enforce(former: FormerBranches): void {
    const { metadata } = this.#context;
    const changed = (): BranchRow[] => [...former.keys()].flatMap((id) => metadata.byId('branches', id) ?? []);
    const open = changed().filter((row) => row.restricted === 0 && !isShard(row));
    let origins: ReadonlyMap<string, readonly BranchRow[]> | undefined;
    const held = (row: BranchRow): BranchRow | undefined =>
      (origins ??= restrictedOrigins(metadata, new Lineage(metadata, row.project_id))).get(row.id)?.[0];
    for (const { id } of open.filter((row) => former.get(row.id)?.restricted === 1)) {
      const caused = db.updateTable('branches').where((eb) => eb('id', '=', id).or('restricted_by', '=', id));
      metadata.run(caused.where('restricted_by', 'is not', null).set({ restricted_by: null }));
    }
    const arrivals = open.flatMap((branch) => {
      const source = this.#sourceOf(branch, former, held);
      const before = former.get(branch.id);
      const isUnused =
        before?.kind !== 'branch' || before.deleted_at !== null || before.state === 'init' || before.restricted === 1;
      return source?.restricted === 1 ? { source, branch, isUnused } : [];
    });
    for (const arrival of arrivals) {
      // A restore builds its timeline in the row of the future backup. The rows arrive when the two swap timelines.
      const restored = this.#restoredThrough(arrival.branch);
      if (restored === undefined) this.#receive(arrival);
      else this.#mustRestrict({ source: arrival.source, branch: restored });
    }
    for (const row of changed()) {
      if (row.restricted_by !== null && former.get(row.id)?.restricted_by === null) this.#restrictMasked(row);
    }
    for (const row of changed().filter((each) => each.restricted === 1 && each.kind === 'branch')) {
      const giver = giverOf(row, former);
      const hasReceived = former.get(row.id)?.kind === 'branch' && arrivals.some(({ branch }) => branch.id === row.id);
      const wasOpen = giver?.restricted === 0 && giver.kind === 'branch';
      const loses = wasOpen && losesPasswords(metadata, row, (id) => former.get(id)?.restricted === 0);
      if (hasReceived || loses) this.#lockOut(row);
    }
  }

  /** Returns the branch whose rows the transaction makes readable through the open branch `row`, if there is one. */
  #sourceOf(
    row: BranchRow,
    former: FormerBranches,
    held: (row: BranchRow) => BranchRow | undefined,
  ): BranchRow | undefined {
    const { metadata } = this.#context;
    const giver = giverOf(row, former);
    if (giver?.id === row.id) {
      const isRecovered = giver.deleted_at !== null && row.deleted_at === null;
      if (giver.restricted === 0) return isRecovered ? held(row) : undefined;
      if (giver.kind !== row.kind) return giver;
      return held(row) ?? (this.#isOpened(row) ? giver : undefined);
    }
    if (giver !== undefined && (giver.restricted === 1 || giver.state === 'ready')) return giver;
    const ancestor = metadata.get(ownerOfTimeline(row.ancestor_timeline_id));
    if (ancestor?.restricted !== 0 || row.restore_status !== 'restored') return ancestor;
    // Restoring the snapshot of a deleted branch is like recovering that branch.
    const isOrphan = ancestor.kind === 'snapshot' && metadata.byId('branches', ancestor.parent_id)?.deleted_at !== null;
    return isOrphan ? held(row) : ancestor;
  }

  #receive(arrival: Arrival): void {
    const { metadata, audit } = this.#context;
    const { branch, source } = arrival;
    const origin = originOf(metadata, source);
    const { name: from } = source.kind === 'branch' ? source : origin;
    if (!this.#mustRestrict(arrival)) {
      if (listedKindOf(branch) === undefined) return;
      const entity = { project_id: branch.project_id, branch_id: branch.id, branch_name: branch.name };
      const opening = { ...entity, opened_rows_of: from };
      audit.add(this.requests.getStore()?.auditEntry(opening) ?? resumedEntry(opening));
      const rows =
        source.id === branch.id && source.kind === 'branch' ? 'its rows' : `rows of the restricted branch ${from}`;
      return this.#warn(branch, `is open: every developer can read ${rows}`);
    }
    metadata.update('branches', branch.id, { restricted: 1, restricted_by: origin.id });
    const advice = `a maintainer can open it with "strata branches unrestrict ${quoteForShell(branch.name)}"`;
    this.#warn(branch, `is restricted, because it has rows of ${from}${branch.kind === 'branch' ? `: ${advice}` : ''}`);
    restrictCopies(metadata, branch.project_id);
  }

  /** Restricts the masked branches of a receiver, because their rules were written for other rows. */
  #restrictMasked(branch: BranchRow): void {
    const { metadata } = this.#context;
    if (!isStrict(metadata, branch.project_id)) return;
    for (const row of metadata.all(maskedBranchesOf(branch.id).where('restricted', '=', lit(0)))) {
      this.#receive({ source: branch, branch: row });
      this.#restrictMasked(this.#row(row.id));
    }
  }

  /**
   * Throws for a default or protected branch that is in use, because new passwords would stop its application. Also
   * throws if the request has not accepted a risk. Work that a restart resumes has passed that check.
   */
  #mustRestrict({ source, branch, isUnused = false }: Arrival): boolean {
    const { metadata } = this.#context;
    if (this.#isOpened(branch)) return false;
    const isAsked = this.requests.getStore() !== undefined && listedKindOf(branch) === 'branch';
    const { name: from } = originOf(metadata, source);
    if (!isStrict(metadata, branch.project_id)) {
      if (isAsked) requireAccepted(openRowsRisks(metadata, branch.project_id, from, `branch ${branch.name}`));
      return false;
    }
    if (branch.state === 'init' || branch.protected + branch.is_default === 0) {
      const lockout = isAsked && !isUnused ? lockoutRisks(metadata, from, [branch]) : undefined;
      if (lockout !== undefined) requireAccepted(lockout.length > 0 ? lockout : this.#passwordRisks(branch, from));
      return true;
    }
    throw new StrataError(
      'conflict',
      `the ${branch.is_default === 1 ? 'default' : 'protected'} branch ${branch.name} is open, and would receive ` +
        `rows of the restricted branch ${from}: restrict it first with ` +
        `"strata branches restrict ${quoteForShell(branch.name)}", or specify --open if the command has it`,
    );
  }

  /** An application can be using a branch that does not expire, once one of its endpoints has run. */
  #passwordRisks({ id, name, expires_at: expiresAt }: BranchRow, from: string): Risk[] {
    const hasRun = this.#endpoints.records.allOfBranch(id).some((each) => each.last_active !== null);
    if (expiresAt !== null || !hasRun) return [];
    const message = `branch ${name} becomes restricted for the rows of ${from}, so its connection strings stop working`;
    return [{ name: 'accept_new_passwords', subject: id, message }];
  }

  #isOpened(branch: BranchRow): boolean {
    return listedKindOf(branch) === 'branch' && branch.name === this.requests.getStore()?.openedName;
  }

  /** Replaces the branch's passwords. Its computes stop, because a running compute still accepts the old ones. */
  #lockOut(row: BranchRow): void {
    this.#catalog.isolate(row.id, 'all', () => false);
    if (this.#endpoints.records.allOfBranch(row.id).length === 0) return;
    this.#warn(row, 'has new passwords, and its connections are closed');
    this.#stopAfterCommit(row);
  }

  /** A running compute keeps the files with which it started. Only its maintainer decides when production restarts. */
  #separateCaches(before: BranchRow): void {
    const { metadata } = this.#context;
    const moved = metadata.byId('branches', before.id);
    if (moved === undefined || moved.restricted === before.restricted) return;
    const running = new Map<string, BranchRow>();
    for (const endpoint of this.#endpoints.records.awake()) {
      if (endpoint.project_id !== moved.project_id) continue;
      const home = homeOf(metadata, this.#row(endpoint.branch_id));
      if (home?.kind === 'branch' || (home && endpoint.type === 'read_only')) running.set(home.id, home);
    }
    for (const row of sharingAcross(metadata, moved, [...running.values()])) {
      if (isProductionHome(row)) {
        this.#warn(row, 'shares cached pages across the restriction until its running computes have restarted');
      } else {
        this.#warn(row, 'is suspended, because it shared cached pages across the restriction');
        this.#stopAfterCommit(row);
      }
    }
  }

  #stopAfterCommit(row: BranchRow): void {
    const { metadata, operations } = this.#context;
    metadata.afterCommit(() => {
      const stop = this.#whileStopped(row, () => {});
      operations.inBackground(`suspension of branch ${row.id} for a restriction`, stop);
      this.requests.getStore()?.stops.push(stop);
    });
  }

  #whileStopped(home: BranchRow, change: () => void): Promise<void> {
    const ids = [...servingShards(this.#context.metadata, home), home].map(({ id }) => id);
    return this.#endpoints.lifecycle.changeStopped(ids, change);
  }

  #warn(row: BranchRow, text: string): void {
    const { metadata } = this.#context;
    if (listedKindOf(row) === undefined) return;
    const subject = row.kind === 'branch' ? `branch ${row.name}` : labelOf(metadata, row);
    metadata.afterCommit(() => this.requests.getStore()?.warnings.add(`${subject} ${text}`));
  }

  #restoredThrough(backup: BranchRow): BranchRow | undefined {
    const running = db.selectFrom('restores').select('branch_id').where('restored_at', 'is', null);
    const restore = this.#context.metadata.get(running.where('backup_id', '=', backup.id));
    return restore && this.#row(restore.branch_id);
  }

  #row(id: string): BranchRow {
    const row = this.#context.metadata.byId('branches', id);
    if (row === undefined) throw new StrataError('not-found', `branch ${id} was deleted during this request`);
    return row;
  }
}

/** Returns the risk that outsiders read rows of the restricted branch `from` in `where`, if they cannot already. */
export function openRowsRisks(metadata: Metadata, projectId: string, from: string, where: string): Risk[] {
  const isShared = metadata.byId('projects', projectId)!.restricted_branching === 'developers';
  if (isShared || !hasOutsiders(metadata, projectId)) return [];
  const message = `developers and project keys could read rows of the restricted branch ${from} in ${where}`;
  return [{ name: 'accept_open_rows', message }];
}

/** Returns a risk for each branch that an outsider would lose, because it has rows of the restricted branch `from`. */
export function lockoutRisks(metadata: Metadata, from: string, branches: readonly BranchRow[], advice = ''): Risk[] {
  const effect = `becomes restricted for the rows of ${from}, and loses its passwords and connections${advice}`;
  return branches
    .filter((branch) => isUsedByOutsider(metadata, branch))
    .map(({ name }) => ({
      name: 'accept_lockout',
      message: `a developer or key uses branch ${name}, which ${effect}`,
    }));
}

/** Returns the former row of the branch that had the timeline of `row`. A new timeline has none. */
function giverOf(row: BranchRow, former: FormerBranches): BranchRow | undefined {
  return [...former.values()].find((each) => each?.timeline_id === row.timeline_id);
}
