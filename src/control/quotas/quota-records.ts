/**
 * The stored quotas, and which branches each one covers. A quota has a *holder*: a project, a user or a sandbox key.
 *
 * A project's quota covers all its branches. A user's or a key's covers the branches that they own, except production
 * (core/production.ts). A shard counts as its home branch. A quota outlives its holder while a branch is covered,
 * because connection strings still work after a key is revoked.
 */
import { NO_LIMITS, QUOTA_FIELDS, type QuotaLimits } from '../../api/settings/quotas.ts';
import { isProductionHome } from '../core/production.ts';
import { IS_IN_LIVE_PROJECT, IS_SHARD, IS_STORED, isRemoved } from '../metadata/conditions.ts';
import type { BranchRow, Metadata, Row } from '../metadata/metadata.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';

export type QuotaRow = Row<'quotas'>;
export type Holder = Pick<QuotaRow, 'id' | 'project_id' | 'user_id' | 'key_id'>;

const OWNERSHIP = ['project_id', 'owner_user_id', 'owner_key_id', 'is_default', 'protected', 'follow_method'] as const;
/** The columns of a home branch that decide which quotas cover it. */
export type Ownership = Pick<BranchRow, (typeof OWNERSHIP)[number]>;

export interface CoveredBranch extends Pick<BranchRow, 'id' | 'timeline_id'> {
  readonly homeId: string;
  readonly isProduction: boolean;
}

const PLAIN_NAME = /^[ -~]{1,64}$/;

const quotas = db.selectFrom('quotas').selectAll();
const quotasWithIds = prepared((a: Parameter<string>, b: Parameter<string>, c: Parameter<string>) =>
  quotas.where((eb) => eb('id', '=', a).or('id', '=', b).or('id', '=', c)).orderBy('id'),
);

export function projectHolder(projectId: string): Holder {
  return { id: `project ${projectId}`, project_id: projectId, user_id: null, key_id: null };
}

export function userHolder(userId: string): Holder {
  return { id: `user ${userId}`, project_id: null, user_id: userId, key_id: null };
}

export function keyHolder(keyId: number, projectId: string): Holder {
  return { id: `key ${keyId}`, project_id: projectId, user_id: null, key_id: keyId };
}

export function allQuotas(metadata: Metadata): QuotaRow[] {
  return metadata.all(quotas.orderBy('id'));
}

export function quotaOf(metadata: Metadata, holder: Holder): QuotaRow {
  return metadata.byId('quotas', holder.id) ?? { ...holder, ...NO_LIMITS, is_isolated: 0 };
}

/** Returns the quotas that cover a home branch. */
export function quotasCovering(metadata: Metadata, home: Ownership): QuotaRow[] {
  const { project_id: projectId, owner_user_id: userId, owner_key_id: keyId } = home;
  const ids = [projectHolder(projectId).id, userHolder(userId ?? '').id, keyHolder(keyId ?? 0, projectId).id] as const;
  return metadata.all(quotasWithIds(...ids)).filter((quota) => covers(quota, home));
}

export function covers({ project_id: projectId, user_id: userId, key_id: keyId }: Holder, home: Ownership): boolean {
  if (keyId === null && userId === null) return home.project_id === projectId;
  return !isProductionHome(home) && (keyId === null ? home.owner_user_id === userId : home.owner_key_id === keyId);
}

/**
 * Returns the covered branches and shards that have data in storage. Temporary branches do not count. A permanently
 * removed branch counts only while a covered or temporary one needs its history, and is production if that one is.
 * `removedIds` are treated as removed.
 */
export function coveredBranches(metadata: Metadata, holder: Holder, removedIds?: ReadonlySet<string>): CoveredBranch[] {
  const { project_id: projectId, user_id: userId, key_id: keyId } = holder;
  const stored = db.selectFrom('branches').select(['id', 'timeline_id', 'ancestor_timeline_id']).where(IS_STORED);
  const owned = stored.select(['kind', 'deleted_at', 'recoverable_until', ...OWNERSHIP]).where((eb) => {
    if (keyId !== null) return eb('owner_key_id', '=', keyId);
    return userId === null ? eb('project_id', '=', projectId!) : eb('owner_user_id', '=', userId);
  });
  const homes = metadata
    .all(owned.where(IS_IN_LIVE_PROJECT))
    .filter((row) => row.kind !== 'shard' && row.kind !== 'temporary' && covers(holder, row))
    .map((row) => ({
      ...{ ...row, homeId: row.id, isProduction: isProductionHome(row) },
      isRemoved: removedIds?.has(row.id) || isRemoved(row),
    }));
  const byTimeline = new Map(homes.map((home) => [home.timeline_id, home]));
  for (const { holder: homeTimelineId, ...shard } of metadata.all(stored.select('holder').where(IS_SHARD))) {
    const home = byTimeline.get(homeTimelineId!);
    if (home !== undefined) byTimeline.set(shard.timeline_id, { ...home, ...shard });
  }
  const covered = [...byTimeline.values()].filter(({ isRemoved }) => !isRemoved);
  const copies = metadata
    .all(stored.where('kind', '=', lit('temporary')))
    .map((row) => ({ ...row, isProduction: false }));
  for (const branch of [...covered.toSorted((a, b) => Number(b.isProduction) - Number(a.isProduction)), ...copies]) {
    for (let needed = byTimeline.get(branch.ancestor_timeline_id); needed?.isRemoved;) {
      covered.push({ ...needed, isProduction: branch.isProduction });
      byTimeline.delete(needed.timeline_id);
      needed = byTimeline.get(needed.ancestor_timeline_id);
    }
  }
  return covered;
}

/** Changes some columns of a quota. A quota that limits nothing has no row. */
export function changeQuota(
  metadata: Metadata,
  holder: Holder,
  change: Partial<QuotaLimits & Pick<QuotaRow, 'is_isolated'>>,
): void {
  const row = { ...quotaOf(metadata, holder), ...change };
  const isLimiting = hasLimits(row) || row.is_isolated === 1;
  metadata.transaction(() => {
    if (metadata.byId('quotas', row.id)) metadata.run(db.deleteFrom('quotas').where('id', '=', row.id), row.id);
    if (isLimiting) metadata.insert('quotas', row);
  });
}

export function hasLimits(quota: QuotaLimits): boolean {
  return QUOTA_FIELDS.some((field) => quota[field] > 0);
}

/** Deletes the quotas of revoked keys and removed users that own no branch. */
export function deleteUnusedQuotas(metadata: Metadata): void {
  const owners = <Column extends 'owner_key_id' | 'owner_user_id'>(column: Column) =>
    db.selectFrom('branches').select(column).where(column, 'is not', null);
  const ids = db.selectFrom('quotas').select('id');
  const ofKeys = ids.where('key_id', '>', lit(0)).where('key_id', 'not in', db.selectFrom('api_keys').select('id'));
  const ofUsers = ids.where('user_id', 'is not', null).where('user_id', 'not in', db.selectFrom('users').select('id'));
  const unused = [
    ...metadata.all(ofKeys.where('key_id', 'not in', owners('owner_key_id'))),
    ...metadata.all(ofUsers.where('user_id', 'not in', owners('owner_user_id'))),
  ];
  for (const { id } of unused) metadata.run(db.deleteFrom('quotas').where('id', '=', id), id);
}

export function describeHolder(metadata: Metadata, { project_id: projectId, user_id: userId, key_id: keyId }: Holder) {
  if (keyId !== null) {
    return { type: 'api_key', id: String(keyId), name: metadata.byId('api_keys', keyId)?.name ?? 'revoked' } as const;
  }
  if (userId !== null)
    return { type: 'user', id: userId, name: metadata.byId('users', userId)?.name ?? userId } as const;
  return { type: 'project', id: projectId!, name: metadata.byId('projects', projectId)?.name ?? projectId! } as const;
}

/** Names the holder in an error. The text is short and ASCII, so that Postgres can send it in any encoding. */
export function holderLabel(metadata: Metadata, holder: Holder): string {
  const { type, id, name } = describeHolder(metadata, holder);
  const isPlain = PLAIN_NAME.test(name);
  if (type === 'api_key') return `API key ${id}${isPlain ? ` (${name})` : ''}`;
  return `${type} ${isPlain ? name : id}`;
}
