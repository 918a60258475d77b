/** The limits of a sandbox key: how many branches it can have, and how long they live. */
import { StrataError } from '../../base/errors.ts';
import { formatDuration } from '../../base/format.ts';
import { readTime } from '../../base/time-parser.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import type { ApiKeyRow, BranchRow, Metadata } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';

/** A client computes expiration times with its own clock. A time this far past the limit is lowered, not rejected. */
const CLOCK_SKEW_MS = 60_000;

/**
 * Throws `forbidden` if the sandbox key that owns the branch has too many branches. Call it in the transaction that
 * adds the branch, so that concurrent requests cannot exceed the limit.
 *
 * The backup branch of a reset counts only once it has an endpoint, so a key at its limit can still reset its branches.
 */
export function assertWithinSandbox(metadata: Metadata, branch: BranchRow): void {
  const key = branch.kind === 'branch' ? metadata.byId('api_keys', branch.owner_key_id) : undefined;
  if (key === undefined) return;
  const backups = db.selectFrom('restores').select('backup_id');
  const connectable = db.selectFrom('endpoints').select('branch_id').where('deleted_at', 'is', null);
  const others = metadata.all(
    db
      .selectFrom('branches')
      .select('id')
      .where('project_id', '=', branch.project_id)
      .where('owner_key_id', '=', key.id)
      .where('id', '<>', branch.id)
      .where('deleted_at', 'is', null)
      .where('kind', '=', lit('branch'))
      .where((eb) => eb('id', 'not in', backups).or('id', 'in', connectable)),
  );
  if (others.length < key.max_branches!) return;
  throw new StrataError(
    'forbidden',
    `API key ${key.id} (${key.name}) has reached its limit of ${key.max_branches} branches: delete one first`,
  );
}

/**
 * Returns the `expires_at` to apply for a request of this key. `asked` is the request's value, `sinceMs` the start of
 * the branch's lifetime, and `latestMs` an earlier limit for the default, such as the parent's expiration time. Throws
 * `forbidden` if a sandbox key asks for more than its limit. Other keys get what they asked for.
 */
export function limitedExpiry(
  key: ApiKeyRow,
  asked: string | null | undefined,
  sinceMs: number,
  latestMs: number | null = null,
): string | null | undefined {
  if (key.branch_ttl_seconds === null) return asked;
  const limitMs = sinceMs + key.branch_ttl_seconds * 1000;
  if (asked === undefined) return new Date(Math.min(limitMs, latestMs ?? limitMs)).toISOString();
  const askedMs = asked === null ? Infinity : readTime(asked).timeUs / 1000;
  if (askedMs <= limitMs + CLOCK_SKEW_MS) return new Date(Math.min(askedMs, limitMs)).toISOString();
  throw new StrataError(
    'forbidden',
    `branches of API key ${key.id} (${key.name}) live at most ${formatDuration(key.branch_ttl_seconds * 1000)}: ` +
      `specify an expiration time of ${formatTimestampMs(limitMs)} or earlier, not ${asked ?? 'none'}`,
  );
}
