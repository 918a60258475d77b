/** Compares the copies of reference tables for `strata doctor`. It wakes no compute. */
import type { Finding } from '../../api/v2/monitoring.ts';
import { toStrataError } from '../../base/errors.ts';
import { differingTables } from '../../sharding/database/references.ts';
import { labelWithProject } from '../metadata/branch-labels.ts';
import { branchesWithLayouts, currentLayout, HOME_SHARD } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { runningWriterId, type ShardParts } from './shard-parts.ts';

/**
 * The maximum number of attempts to compare the shards' copies of the reference tables. The comparison is retried if a
 * write happens during it.
 */
const ATTEMPTS = 3;

export async function examineReferenceCopies(
  parts: ShardParts,
  nameOf: (row: BranchRow) => string,
): Promise<Finding[]> {
  const findings: Finding[] = [];
  for (const home of branchesWithLayouts(parts.context.metadata)) {
    const problems = await compareCopies(parts, home).catch((error: unknown) => {
      // If the comparison of the reference tables fails, report that only for the error code `conflict`. Any other
      // error is transient: a compute has just stopped, or a migration is running.
      const { code, message } = toStrataError(error);
      return code === 'conflict' ? [{ problem: `could not compare its reference tables: ${message}` }] : [];
    });
    findings.push(...problems.map((problem) => ({ about: nameOf(home), ...problem, is_mended: false })));
  }
  return findings;
}

/**
 * Returns a message for each sharded branch in which `examineReferenceCopies` cannot compare all copies of the
 * reference tables, with the reason.
 */
export function uncomparedCopies(parts: ShardParts): string[] {
  const { metadata } = parts.context;
  return branchesWithLayouts(metadata).flatMap((home) => {
    const shards = writersOf(parts, home);
    const suspended = shards.filter(({ id }) => id === undefined).map(({ name }) => name);
    if (shards.length < 2 || suspended.length === 0) return [];
    const reason = `no compute is running for ${suspended.join(', ')}: wake all shards with a scatter read`;
    return [`${labelWithProject(metadata, home)}: not all copies of reference tables were compared, because ${reason}`];
  });
}

/**
 * Returns each shard's name and read-write endpoint ID. The ID is undefined if that endpoint's compute is not running.
 */
function writersOf(parts: ShardParts, home: BranchRow) {
  const shards = currentLayout(parts.context.metadata, home)?.shards ?? [];
  return shards.map(({ name, branchId }) => ({ name, id: runningWriterId(parts, branchId ?? home.id) }));
}

async function compareCopies(parts: ShardParts, home: BranchRow): Promise<Pick<Finding, 'problem' | 'next_step'>[]> {
  const { computeShards } = parts.context;
  const running = writersOf(parts, home).flatMap(({ name, id }) => (id === undefined ? [] : [{ name, id }]));
  const [first, ...others] = running;
  if (first === undefined || others.length === 0) return [];
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const { turn, checksums } = await computeShards.referenceCopies(first.id);
    const copies = await Promise.all(others.map(({ id }) => computeShards.referenceCopies(id)));
    const problems = others.flatMap(({ name }, index) =>
      differingTables(checksums, copies[index]!.checksums).map((table) => ({
        problem: `reference table ${table} differs between shards ${first.name} and ${name}`,
        next_step: `update or delete the rows that differ, or undo the splits, which keeps the copy of ${HOME_SHARD}`,
      })),
    );
    if (problems.length === 0 || (await computeShards.referenceCopies(first.id)).turn === turn) return problems;
  }
  return [];
}
