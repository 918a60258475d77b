/** Finds the commit at which a condition became true, by a binary search over past states. */
import type { Commit } from '../../api/history/commits.ts';
import type { ConditionResult } from '../../api/history/past-queries.ts';
import type { BisectQuery, Bisection } from '../../api/v2/history/commits.ts';
import { StrataError } from '../../base/errors.ts';
import { readTime } from '../../base/time-parser.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { listedAnswer } from './commit-answers.ts';
import { formatCommitId } from './commit-ids.ts';
import { databaseOf, replacementNotes, wholeHistory } from './history-parts.ts';
import { resolveSummarized } from './list-commits.ts';
import { boundedHistory, stateAt, statesAround } from './resolve-commits.ts';

/** A commit after which the condition is true, and the result just before it. */
interface Finding {
  readonly commit: Commit;
  readonly before: ConditionResult;
}

const UNLISTED =
  'the list of commits omits this one, as it does changes of roles and sequence values: ' +
  '"strata history show" compares the schema and rows before and after it';

/** It searches the history that has led to the branch's current state, or to the state that it had at `until`. */
export async function bisect(
  parts: DiffParts,
  branch: BranchRow,
  query: BisectQuery,
  signal: AbortSignal,
): Promise<Bisection> {
  const { metadata, storage, computeAdmin } = parts.context;
  const keeper = await keeperAt(parts, branch, query.until);
  const database = databaseOf(parts, keeper, query.db_name);
  const { timelineId, fromLsn, toLsn } = (await boundedHistory(parts, keeper, query))[0]!;
  const lastCommit = (range: { fromLsn: Lsn; toLsn: Lsn }) =>
    storage.commits.findCommit({ timelineId, ...range }, signal);
  let testCount = 0;
  const test = (lsn: Lsn) => {
    signal.throwIfAborted();
    testCount++;
    const run = (id: string) => computeAdmin.testCondition(id, database, query.sql, signal);
    return parts.pastBranches.withCompute(keeper.project_id, stateAt(keeper, lsn), run);
  };
  const statesOf = (commit: Commit) => statesAround(metadata, commit);

  /** The condition is true after `found`. It is false at `low`, provided that `before` is set. */
  const narrow = async (low: Lsn, found: Commit, before?: ConditionResult): Promise<Finding> => {
    for (let previous; (previous = await lastCommit({ fromLsn: low, toLsn: found.beforeLsn }));) {
      const middle = Math.ceil((low + previous.lsn) / 2);
      const commit = await lastCommit({ fromLsn: low, toLsn: middle });
      const result = commit && (await test(statesOf(commit).afterLsn));
      if (commit !== undefined && result?.isTrue) found = commit;
      else [low, before] = [middle, result ?? before];
    }
    return { commit: found, before: before ?? (await test(statesOf(found).beforeLsn)) };
  };
  /** Looks for a state after `low` in which the condition is false, at doubling distances from the end. */
  const narrowFromEnd = async (low: Lsn, last: Commit): Promise<Finding | undefined> => {
    for (let high = toLsn, commit; high > low && (commit = await lastCommit({ fromLsn: low, toLsn: high }));) {
      const { beforeLsn } = statesOf(commit);
      const before = await test(beforeLsn);
      if (!before.isTrue) return narrow(beforeLsn, last, before);
      high = beforeLsn - (last.lsn - beforeLsn);
    }
    return undefined;
  };

  const end = await test(toLsn);
  if (end.failure !== undefined) {
    throw new StrataError('bad-request', `could not evaluate the condition: ${end.failure}`);
  }
  if (!end.isTrue) {
    const when = query.until === undefined ? 'now' : `at ${query.until}`;
    const next = 'describe the wrong state, or specify a time at which it held with --until';
    throw new StrataError('bad-request', `the condition is not true on branch ${branch.name} ${when}: ${next}`);
  }
  const last = await lastCommit({ fromLsn, toLsn });
  let found = last && (await narrow(fromLsn, last));
  // A condition such as "the row is missing" also holds for a new table, but the user wants the later change.
  if (last && found && (found.before.isTrue || found.before.failure !== undefined)) {
    found = (await narrowFromEnd(found.commit.lsn, last)) ?? found;
  }
  const next = 'specify a time at which it was false with --since';
  if (found === undefined || found.before.isTrue) {
    const start = query.since ?? 'the start of its retained history';
    const problem = `the condition was already true on branch ${branch.name} at ${start}: ${next}`;
    throw new StrataError('bad-request', [problem, ...replacementNotes(parts, keeper, query.since)].join('; '));
  }
  const { failure } = found.before;
  const id = formatCommitId(found.commit.timelineId, found.commit.lsn);
  const kept = await resolveSummarized(parts, branch, id, signal);
  const notes = replacementNotes(parts, keeper, undefined, kept.commit);
  if (failure !== undefined) {
    notes.push(`before this commit, the condition failed: ${failure}`, `if it became true again later, ${next}`);
  }
  if (end.sequence !== undefined) {
    notes.push(`sequence ${end.sequence} does not change with commits, so another transaction may be the cause`);
  }
  if (!('tables' in kept.commit)) notes.push(UNLISTED);
  return { commit: listedAnswer(metadata, branch, kept), tested_states: testCount, notes };
}

/** Returns the backup branch that has the branch's state at a time, if a restore has replaced it. */
async function keeperAt(parts: DiffParts, branch: BranchRow, timestamp: string | undefined): Promise<BranchRow> {
  if (timestamp === undefined || readTime(timestamp).timeUs > parts.context.now() * 1000) return branch;
  const { keeper } = await parts.branches.points.find(branch, { timestamp });
  if ((await wholeHistory(parts, branch)).some((part) => part.keeper.id === keeper.id)) return keeper;
  throw new StrataError(
    'bad-request',
    `the state of branch ${branch.name} at ${timestamp} is in backup branch ${keeper.name}: bisect that branch`,
  );
}
