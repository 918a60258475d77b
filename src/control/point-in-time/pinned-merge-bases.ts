/**
 * Pins the source state of the last merge of two branches before it leaves the retention period, because it is the base
 * of their next merge. Like a snapshot, a pinned merge base is an internal branch that is never written. It lasts while
 * both branches exist. The first state of a schema-only branch is pinned too, as the base of its first merge. So
 * is the state of a source that its masked branch has, as the base of the next refresh.
 */
import type { Lsn } from '../../postgres/lsn.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import type { Metadata } from '../metadata/metadata.ts';
import { db, lit, type Query } from '../metadata/query.ts';
import { isRemoved, ownerOfTimeline, timelinesStartingIn } from '../metadata/conditions.ts';

type PinParts = Pick<BranchParts, 'context' | 'branches'>;

interface Base {
  readonly name: string;
  readonly timeline_id: string;
  readonly lsn: Lsn;
}

/**
 * Selects the merge bases to pin, so that storage keeps them past the retention period. For each pair of branches and
 * each database, these are the source states of two merges:
 * - the newest merge that is older than half the retention period;
 * - the newest merge that is too old to be undone.
 */
function wantedBases(nowMs: number): Query<Base & { readonly into_timeline_id: string }> {
  const shares = db.selectNoFrom(lit<number>(500).as('ms')).union(db.selectNoFrom(lit<number>(1000).as('ms')));
  const last = db
    .selectFrom(shares.as('shares'))
    .crossJoin('merges')
    .innerJoin('branches', 'timeline_id', 'from_timeline_id')
    .innerJoin('projects', 'projects.id', 'project_id')
    .select((eb) => eb.fn.max('sequence').as('sequence'))
    .where('undone_at', 'is', null)
    .where('is_partial', '=', lit(0))
    .where(
      (eb) => eb('merged_at', '+', eb(eb.cast<number>('history_retention_seconds', 'bigint'), '*', eb.ref('ms'))),
      '<=',
      nowMs,
    )
    .groupBy((eb) => {
      const [from, into] = [eb.ref('from_timeline_id'), eb.ref('into_timeline_id')];
      return [
        'ms',
        'db_name',
        eb
          .case()
          .when(from, '<', into)
          .then(eb(from, '||', into))
          .else(eb(into, '||', from))
          .end(),
      ];
    });
  return db
    .selectFrom('merges')
    .innerJoin('branches', 'timeline_id', 'from_timeline_id')
    .select(['name', 'timeline_id', 'from_lsn as lsn', 'into_timeline_id'])
    .distinct()
    .where('sequence', 'in', last)
    .whereRef('from_lsn', '>', 'ancestor_lsn');
}

/** Selects the first state of each schema-only timeline that is older than half the retention period. */
function wantedCopies(nowMs: number): Query<Base> {
  return db
    .selectFrom('branches')
    .innerJoin('projects', 'projects.id', 'project_id')
    .select(['branches.name', 'timeline_id', 'ancestor_lsn as lsn'])
    .whereRef('timeline_id', '=', 'ancestor_timeline_id')
    .where('init_source', 'in', [lit('schema-only'), lit('anonymized')])
    .where('upgraded_lsn', 'is', null)
    .where('state', '=', lit('ready'))
    .where((eb) => {
      const halfMs = eb(eb.cast<number>('history_retention_seconds', 'bigint'), '*', lit(500));
      // Treat a backup branch as old enough, whenever it was created. A restore moves an existing timeline to a new
      // backup branch, so the timeline can be much older than the branch.
      const isBackup = eb('branches.id', 'in', eb.selectFrom('restores').select('backup_id'));
      return eb(eb('branches.created_at', '+', halfMs), '<=', nowMs).or(isBackup);
    });
}

/** Selects the source state that each masked branch last copied, if it is older than half the retention period. */
function wantedSources(nowMs: number): Query<Base> {
  return db
    .selectFrom('masked_branches')
    .innerJoin('branches as masked', 'masked.id', 'masked_branches.id')
    .innerJoin('branches as source', 'source.id', 'source_branch_id')
    .innerJoin('projects', 'projects.id', 'source.project_id')
    .select(['source.name', 'source.timeline_id', 'source_lsn as lsn'])
    .whereRef('source.timeline_id', '=', 'source_timeline_id')
    .where('masked.init_source', '=', lit('masked'))
    .where('masked.deleted_at', 'is', null)
    .where('source.deleted_at', 'is', null)
    .where(
      (eb) => eb('source_at', '+', eb(eb.cast<number>('history_retention_seconds', 'bigint'), '*', lit(500))),
      '<=',
      nowMs,
    )
    .$narrowType<{ lsn: number }>();
}

/** Returns true if the history of a user's branch contains the timeline up to at least `lsn`. */
function isUsed(metadata: Metadata, timelineId: string, lsn: Lsn = 0): boolean {
  const reached = new Set([timelineId]);
  for (const id of reached) {
    const owner = metadata.get(ownerOfTimeline(id));
    if (owner?.kind === 'branch' && !isRemoved(owner)) return true;
    for (const child of metadata.all(timelinesStartingIn(id))) {
      if (id !== timelineId || child.ancestor_lsn >= lsn) reached.add(child.timeline_id);
    }
  }
  return false;
}

/** Returns all states to pin. A base that no user's branch descends from is not needed. */
function wantedPins(metadata: Metadata, nowMs: number): Base[] {
  const merges = metadata.all(wantedBases(nowMs)).filter((base) => isUsed(metadata, base.into_timeline_id));
  return [
    ...merges.filter((base) => isUsed(metadata, base.timeline_id, base.lsn)),
    ...metadata.all(wantedCopies(nowMs)).filter((base) => isUsed(metadata, base.timeline_id)),
    ...metadata.all(wantedSources(nowMs)),
  ];
}

/** The delay before another attempt to pin a base, after a failure or if storage no longer retains it. */
const RETRY_MS = 30 * 60_000;

/** Removes the pins that are no longer needed, and creates the missing ones in the background. */
export function pinMergeBases(parts: PinParts): void {
  const { metadata, operations, now } = parts.context;
  const retained = metadata.all(db.selectFrom('branches').selectAll().where('kind', '=', lit('merge_base')));
  const bases = wantedPins(metadata, now());
  const wanted = new Map(bases.map((base) => [`${base.timeline_id} ${base.lsn}`, base]));
  for (const branch of retained) {
    const isWanted = wanted.delete(`${branch.ancestor_timeline_id} ${branch.ancestor_lsn}`);
    if (!isWanted && branch.state === 'ready') parts.branches.remove(branch, ', an unused merge base,');
  }
  for (const [key, base] of wanted)
    operations.attempt(`retention of merge base ${key}`, RETRY_MS, () => pin(parts, base));
}

/** Resolves to false if storage no longer retains the base. */
async function pin({ context, branches }: PinParts, { name, timeline_id: timelineId, lsn }: Base): Promise<boolean> {
  if ((await context.storage.status(timelineId)).oldestLsn > lsn) return false;
  const retained = { name: `base of the next merge of ${name}`, deleted_at: context.now() };
  await branches.createAt({ timelineId, lsn }, { ...retained, kind: 'merge_base', holder: null });
  return true;
}
