/**
 * The findings of `strata doctor` that stop work: clients cannot connect, read or write. Every open console polls them,
 * so they start no compute, and all callers share one listing of storage and of the Postgres builds.
 *
 * A caller who may not run `doctor` learns only the effect, and only for the branches that they can see.
 */
import { decide } from '../api/access/policy.ts';
import type { Finding } from '../api/v2/monitoring.ts';
import type { Access } from './access/access.ts';
import { readStoppedBranches, stoppedFinding } from './admission/stopped-branches.ts';
import type { BranchParts } from './branches/branch-parts.ts';
import type { ControlContext } from './core/context.ts';
import {
  examineDisk,
  examineLog,
  examineMemory,
  examineOwnership,
  examinePages,
  lackingBuilds,
  missingBuildFinding,
  PAGESERVER,
  READY_BRANCHES,
  unresponsiveFinding,
} from './doctor.ts';
import { labelWithProject } from './metadata/branch-labels.ts';
import { db, lit } from './metadata/query.ts';

const LISTING_LIFETIME_MS = 30_000;

interface Blocker {
  readonly finding: Finding;
  /** What the finding means for users. It names no path, host or stored error. */
  readonly effect: string;
  /** Absent if the finding concerns the whole platform. */
  readonly branchId?: string;
}

export class Blockers {
  readonly #parts: BranchParts;
  #listed: { readonly atMs: number; readonly found: Promise<readonly Blocker[]> } | undefined;

  constructor(parts: BranchParts) {
    this.#parts = parts;
  }

  async list(access: Access): Promise<Finding[]> {
    const seesDetails = decide(access.principal, 'platform.read').outcome === 'allow';
    const { metadata } = this.#parts.context;
    const listed = await this.#recentlyListed();
    const findings = [...this.#current(), ...listed].flatMap(({ finding, effect, branchId }): Finding[] => {
      if (branchId !== undefined) {
        const branch = metadata.byId('branches', branchId);
        if (branch?.deleted_at !== null || !access.may('branch.read', branch)) return [];
      }
      if (seesDetails) return [finding];
      const about = branchId === undefined ? 'platform' : finding.about;
      return [{ about, problem: effect, next_step: 'ask an admin, who can see the cause', is_mended: false }];
    });
    return [...new Map(findings.map((each) => [`${each.about}: ${each.problem}`, each])).values()];
  }

  #current(): Blocker[] {
    const { context } = this.#parts;
    return [
      ...withEffect(examineOwnership(context), 'another platform has replaced it, so changes are rejected'),
      ...withEffect(examineDisk(context), 'the disk is full, so changes are rejected'),
      ...withEffect(examineMemory(this.#parts), 'endpoints have recently failed to start for lack of memory'),
      ...readStoppedBranches(context).flatMap((each) =>
        withEffect([stoppedFinding(each)], 'its writes are rejected to keep disk space for production', each.branch_id),
      ),
    ];
  }

  #recentlyListed(): Promise<readonly Blocker[]> {
    const { context } = this.#parts;
    if (this.#listed === undefined || Math.abs(context.now() - this.#listed.atMs) >= LISTING_LIFETIME_MS) {
      const found = Promise.all([examineStorage(context), examineBuilds(context)]).then((lists) => lists.flat());
      this.#listed = { atMs: context.now(), found };
    }
    return this.#listed.found;
  }
}

/** As in doctor.ts, a timeline counts as missing only if its branch exists both before and after the listing. */
async function examineStorage(context: ControlContext): Promise<Blocker[]> {
  const { metadata, storage } = context;
  const before = metadata.all(READY_BRANCHES);
  const { timelines, silent, safekeeperCount } = await storage.listTimelines();
  const stored = new Map(timelines.map((timeline) => [timeline.timelineId, timeline]));
  const breaksQuorum = (faultCount: number) => 2 * faultCount >= safekeeperCount;
  const isLogDown = breaksQuorum(silent.size - Number(silent.has(PAGESERVER)));
  const ofServices = [...silent]
    .filter(([place]) => place === PAGESERVER || isLogDown)
    .map(([place, reason]) => unresponsiveFinding(place, reason, context));
  const ofBranches = before.flatMap(({ id, timeline_id: timelineId }) => {
    const timeline = stored.get(timelineId);
    const faults = timeline?.logFaults ?? [];
    const found = [
      ...(silent.has(PAGESERVER) ? [] : examinePages('', timeline)),
      ...(breaksQuorum(faults.length) ? examineLog('', faults, safekeeperCount) : []),
    ];
    const row = found.length === 0 ? undefined : metadata.byId('branches', id);
    if (row?.timeline_id !== timelineId) return [];
    const named = found.map((finding) => ({ ...finding, about: labelWithProject(metadata, row) }));
    return withEffect(named, 'its storage has a fault, so connections and queries can fail', id);
  });
  return [...withEffect(ofServices, 'storage is not responding, so connections and queries can wait'), ...ofBranches];
}

async function examineBuilds(context: ControlContext): Promise<Blocker[]> {
  const { metadata } = context;
  const branches = metadata.all(db.selectFrom('branches').selectAll().where('pg_build', '!=', lit('npm')));
  // A host that cannot list its builds must not hide the other findings.
  const lacking = await lackingBuilds(context, branches).catch(() => []);
  const effect = 'its endpoints cannot start, because its Postgres build is missing';
  return lacking
    .filter(({ id }) => metadata.byId('branches', id) !== undefined)
    .flatMap((row) => withEffect([missingBuildFinding(labelWithProject(metadata, row), row)], effect, row.id));
}

function withEffect(findings: readonly Finding[], effect: string, branchId?: string): Blocker[] {
  return findings.map((finding) => ({ finding, effect, branchId }));
}
