/** What the control plane and an agent exchange to run the script of a merge request. */
import type { Recording } from '../v2/rehearsal/recordings.ts';

export interface ScriptStatement {
  /** The position in the script, from 1. */
  readonly number: number;
  readonly line: number;
  readonly sql: string;
  /**
   * A `standalone` statement cannot run in a transaction. A `setting` changes only its session, and is repeated when a
   * script continues in another session.
   */
  readonly kind: 'begin' | 'commit' | 'standalone' | 'setting' | 'other';
  /** True for a concurrent build or drop of an index, whose waits block no client. */
  readonly isConcurrent?: true;
  /** The lines that follow COPY … FROM stdin. */
  readonly copyData?: string;
}

/** A transaction, or one statement outside any transaction. `first` and `last` are numbers of statements. */
export interface ScriptStep {
  readonly kind: 'transaction' | 'standalone';
  readonly first: number;
  readonly last: number;
}

export interface ScriptJob {
  /** 16 hex digits that name the job's login role. */
  readonly id: string;
  readonly database: string;
  readonly role: string;
  /** The whole script. The statements before the first step have already run. */
  readonly statements: readonly ScriptStatement[];
  readonly steps: readonly ScriptStep[];
  readonly lockTimeoutMs: number;
  /** The `digests` of the rehearsal. A step with another result fails. */
  readonly expectedDigests?: readonly string[];
}

/** The script waits for each call, and stops if it rejects. */
export interface ScriptJournal {
  /** Ends the script's session, unless a step has already been allowed to apply. */
  readonly signal?: AbortSignal;
  /** Called before a transaction commits, with its durable ID, and before a standalone statement starts. */
  readonly willApply: (step: ScriptStep, xid: string | undefined) => Promise<void>;
  readonly didApply: (step: ScriptStep) => Promise<void>;
}

export interface ScriptFailure {
  readonly number: number;
  readonly sqlState: string | undefined;
  /** It can quote rows. Never log it, or put it into an error. */
  readonly message: string;
}

export interface ScriptOutcome {
  /** Hashes of the database's objects and privileges: at the start, and after each completed step. */
  readonly digests: readonly string[];
  readonly failure?: ScriptFailure;
  /** The settings that results depend on, as they were before the first statement. The names are in lower case. */
  readonly settings?: Readonly<Record<string, string>> | undefined;
}

export interface RehearsedScript extends ScriptOutcome {
  readonly recording: Recording;
  /** The indexes that were invalid before the script. */
  readonly invalidIndexes: readonly string[];
  /** The unqualified names of the unlogged tables, which are empty in a copy. */
  readonly unloggedTables?: readonly string[];
  /** The warnings about new objects that the roles of their neighbours cannot use. */
  readonly unusable?: readonly string[];
}

export interface ScriptRunner {
  /** Runs and records a script on a copy of its target. Ends all other sessions of users. */
  rehearseScript(endpointId: string, job: ScriptJob, signal: AbortSignal): Promise<RehearsedScript>;
  runScript(endpointId: string, job: ScriptJob, journal: ScriptJournal): Promise<ScriptOutcome>;
  /** Ends the session of a job, waits until it is gone, and drops its login role. Idempotent. */
  endScript(endpointId: string, jobId: string): Promise<void>;
}
