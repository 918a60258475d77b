/**
 * Branch expiration. An expired branch is deleted as if a user had requested it.
 *
 * Invariants: the default branch and protected branches never expire, and no branch expires before its children.
 */
import { StrataError } from '../../base/errors.ts';
import { readTime } from '../../base/time-parser.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { childrenOf, visibleBranch } from '../metadata/conditions.ts';
import { lit } from '../metadata/query.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { formatTimestampMs } from '../core/timestamps.ts';

type Expiry = Pick<BranchRow, 'expires_at' | 'ttl_seconds'>;

/** Parses a request's `expires_at`: a time, or null for no expiration. Returns undefined if the field is absent. */
export function expiryAt(text: string | null | undefined, nowMs: number): Expiry | undefined {
  if (text === undefined) return undefined;
  if (text === null) return { expires_at: null, ttl_seconds: null };
  const expiresAt = Math.floor(readTime(text).timeUs / 1000);
  if (expiresAt > nowMs) return { expires_at: expiresAt, ttl_seconds: Math.round((expiresAt - nowMs) / 1000) };
  throw new StrataError(
    'bad-request',
    `expires_at ${formatTimestampMs(expiresAt)} is in the past: specify a future time, or null for no expiration`,
  );
}

/**
 * Returns a branch's new expiration after its data was replaced, as by a restore. The time to live starts again from
 * now, but the branch expires no later than its parent.
 */
export function renewedExpiry(metadata: Metadata, branch: BranchRow, nowMs: number): Expiry {
  const { ttl_seconds: ttlSeconds } = branch;
  if (ttlSeconds === null) return { expires_at: branch.expires_at, ttl_seconds: null };
  const parentAt = parentOf(metadata, branch)?.expires_at ?? Infinity;
  return { expires_at: Math.min(nowMs + ttlSeconds * 1000, parentAt), ttl_seconds: ttlSeconds };
}

/**
 * Checks the expiration rules, in the transaction that changed the branch. Throws `conflict`, which rolls the
 * transaction back, if a rule is violated.
 */
export function assertMayExpire(metadata: Metadata, branch: BranchRow): BranchRow {
  const { name, expires_at: expiresAt } = branch;
  const parent = parentOf(metadata, branch);
  if (parent !== undefined && parent.expires_at !== null && (expiresAt ?? Infinity) > parent.expires_at) {
    const until = `which expires at ${formatTimestampMs(parent.expires_at)}`;
    const problem = `branch ${name} cannot outlive its parent ${parent.name}, ${until}`;
    throw new StrataError('conflict', `${problem}: extend the parent's expiration first`);
  }
  if (expiresAt === null) return branch;
  requireAllowed(metadata, branch, 'expire');
  const child = metadata.get(
    childrenOf(branch.id)
      .where((eb) => eb('expires_at', 'is', null).or('expires_at', '>', expiresAt))
      .limit(lit(1)),
  );
  if (child === undefined) return branch;
  // A sandbox key must not learn the names of other branches.
  const isHidden = branch.owner_key_id !== null && child.owner_key_id !== branch.owner_key_id;
  const which = isHidden ? 'a child branch of another owner' : `its child branch ${child.name}`;
  throw new StrataError('conflict', `branch ${name} cannot have expires_at: ${which} would outlive it`);
}

export function parentOf(metadata: Metadata, { parent_id: parentId }: BranchRow): BranchRow | undefined {
  return parentId === null ? undefined : metadata.get(visibleBranch(parentId));
}
