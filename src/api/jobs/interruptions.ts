/** Explains the failures that other commands and transactions cause, and says what an interrupted job has left. */
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { JobKind } from './job-kinds.ts';

/** An error keeps only its message when it comes from a worker, an agent or pg_dump. */
const LOST_CONNECTION = new RegExp(
  'terminating connection|Connection terminated|is not queryable|server closed the connection|' +
    'database system is shutting down|endpoint "[^"]+" is not running|\\b(?:ECONNRESET|EPIPE)\\b|connect E\\w+ .*PGSQL',
);
const LOCK_TIMEOUT = /canceling statement due to lock timeout/;

const UNCHANGED = ['nothing was changed: try again', 'only the cleanup after the change is incomplete'] as const;
const REPEATABLE = ['the operation is incomplete: run it again'] as const;
const MERGE = [
  'nothing was merged: merge again',
  'the merge was applied either completely or not at all: merge again',
] as const;

/** The outcome before and after the point of no return. The other kinds explain their own failures. */
const OUTCOMES: { readonly [Kind in JobKind]?: readonly [string, string?] } = {
  ...{ schema_copy: UNCHANGED, schema_reset: UNCHANGED, upgrade: UNCHANGED, upgraded_copy: UNCHANGED },
  ...{ mask_copy: UNCHANGED, mask_refresh: UNCHANGED, merge: MERGE, fast_forward: UNCHANGED, cutover: UNCHANGED },
  ...{ shard_split: UNCHANGED, shard_undo: UNCHANGED },
  ...{ shard_init: REPEATABLE, shard_remove: REPEATABLE, shard_cleanup: REPEATABLE },
};

export class Interruption extends StrataError {
  /** What happened, without the advice. */
  readonly event: string;

  constructor(event: string, cause: unknown) {
    super('unavailable', `${event}: try again`, { cause });
    this.event = event;
  }
}

export class MissingBranch extends StrataError {
  /** Undefined if the branch may never have existed. */
  readonly deletedName: string | undefined;

  constructor(projectId: string, branchId: string, deletedName: string | undefined) {
    super('not-found', `branch ${branchId} does not exist in project ${projectId}`);
    this.deletedName = deletedName;
  }
}

export function isLostConnection(message: string): boolean {
  return LOST_CONNECTION.test(message);
}

/** Says what happened, if the message is that of a lost connection or of a lock timeout. */
export function eventOf(message: string): string | undefined {
  if (isLostConnection(message)) return `a Postgres server was stopped, or its connection was lost (${message})`;
  return lockEventOf(message);
}

export function lockEventOf(message: string): string | undefined {
  if (!LOCK_TIMEOUT.test(message)) return undefined;
  return `another session or a prepared transaction (see pg_prepared_xacts) held a lock for too long (${message})`;
}

/** Returns true unless the error already says what to do. */
export function isUnexplained(error: unknown): boolean {
  const { code, message } = toStrataError(error);
  return (
    code === 'internal' || (code === 'unavailable' && eventOf(message) !== undefined && !/\bagain\b/.test(message))
  );
}

/** Adds the outcome of a job to the error of an interruption. Returns any other error unchanged. */
export function withOutcome(error: StrataError, kind: JobKind, isCommitted: boolean): StrataError {
  const [before, after = before] = OUTCOMES[kind] ?? [];
  if (error instanceof MissingBranch && error.deletedName !== undefined) {
    // The advice to try again does not apply.
    const outcome = (isCommitted ? after : before)?.replace(/:.*/, '') ?? 'the operation has stopped';
    return new StrataError('not-found', `branch ${error.deletedName} was deleted, so ${outcome}`, { cause: error });
  }
  const event = error instanceof Interruption ? error.event : isUnexplained(error) ? eventOf(error.message) : undefined;
  if (before === undefined || event === undefined) return error;
  return new StrataError('unavailable', `${event}, so ${isCommitted ? after : before}`, { cause: error });
}
