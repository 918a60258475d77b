/**
 * Releases before 0.9.0 have the column `branches.kept_for` instead of a kind and a holder. Opening the metadata
 * converts it. A new leader, a migration, a restored backup and a moved database all begin by opening it.
 *
 * Every write of a kind also sets `kept_for`, because 0.19.0 compares the two, and can lead a cluster until its rolling
 * upgrade is finalized.
 */
import assert from 'node:assert/strict';
import { hasUnknownKind, ORDINARY } from '../branch-kinds.ts';
import type { MetadataDatabase } from '../metadata-database.ts';
import type { Tables } from '../tables.ts';

type KindColumns = Pick<Tables['branches'], 'kind' | 'holder'>;
type StoredBranch = Tables['branches'] & { readonly kept_for: string | null };

/** Adds `kept_for` to the columns of a write, if that changes the kind. */
export function withKeptFor<Columns extends object>(columns: Columns): Columns {
  assert('kind' in columns === 'holder' in columns, 'the kind and the holder of a branch are written together');
  return 'kind' in columns ? { ...columns, kept_for: encode(columns as unknown as KindColumns) } : columns;
}

/** Returns the correct kind of each branch whose columns disagree, by the branch's ID. */
export function outdatedKinds(database: MetadataDatabase): Map<string, KindColumns> {
  const sql = "SELECT * FROM branches WHERE kept_for IS NOT NULL OR kind <> 'branch' OR holder IS NOT NULL";
  const rows = (database.all(sql, []) as StoredBranch[]).filter((row) => !hasUnknownKind(row));
  return new Map(rows.flatMap((row) => (isConsistent(row) ? [] : [[row.id, corrected(row)]])));
}

function isConsistent(row: StoredBranch): boolean {
  // A temporary branch that has a name or is the default may have a user's data.
  if (row.kind === 'temporary' && (row.name !== row.id || row.is_default === 1)) return false;
  return encode(row) === row.kept_for && decode(row.kept_for).kind === row.kind;
}

function corrected(row: StoredBranch): KindColumns {
  const decoded = decode(row.kept_for);
  if (isEarlierWrite(row) && isConsistent({ ...row, ...decoded })) return decoded;
  // This text is also stored in `kept_for`, where it makes an earlier release keep the branch too.
  return { kind: 'unknown', holder: `kind ${row.kind}, holder ${row.holder}, kept_for ${row.kept_for}` };
}

/**
 * An earlier release sets `kept_for` only in a new row. It clears it to give a temporary branch to the user, or to
 * remove a branch. A removed snapshot or shard also gets its label as its name.
 */
function isEarlierWrite({ kind, holder, name, kept_for: keptFor }: StoredBranch): boolean {
  if (kind === 'branch') return holder === null;
  return keptFor === null && (!['snapshot', 'shard'].includes(kind) || name.startsWith(`${kind} `));
}

function encode({ kind, holder }: KindColumns): string | null {
  if (kind === 'temporary') return 'past';
  if (kind === 'merge_base') return 'merge';
  return kind === 'shard' ? `shard:${holder}` : holder;
}

function decode(keptFor: string | null): KindColumns {
  if (keptFor === null) return ORDINARY;
  if (keptFor === 'past') return { kind: 'temporary', holder: null };
  if (keptFor === 'merge') return { kind: 'merge_base', holder: null };
  if (/^shard:[0-9a-f]{32}$/.test(keptFor)) return { kind: 'shard', holder: keptFor.slice('shard:'.length) };
  if (keptFor.startsWith('snap-')) return { kind: 'snapshot', holder: keptFor };
  return { kind: keptFor.startsWith('br-') ? 'schema_source' : 'unknown', holder: keptFor };
}
