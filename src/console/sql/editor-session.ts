/**
 * The SQL editor's Postgres session. It lasts from the first run until the page closes or its lock changes.
 * Only the user's own statements commit a transaction that they have begun.
 */
import { NO_OUTBOUND } from '../../api/settings/read-only-settings.ts';
import { reportLateFailure, reportLateOutcome } from '../parts/late-failures.tsx';
import { runReadOnly } from './read-only.ts';
import { isResult, OutcomeUnknown, type Reply, type SessionStatus, SqlSession } from './sql-session.ts';
import { statementsOf } from './statements.ts';

export interface RunRequest {
  readonly text: string;
  readonly isReadOnly: boolean;
  readonly explains: boolean;
  /** On a sharded database, allows reads without a shard key, which run on all shards. */
  readonly scatters: boolean;
  readonly signal: AbortSignal;
}

export interface Outcome extends Reply {
  /** The index of the first output whose statement an error has rolled back. */
  readonly rolledBackFrom?: number;
}

/** The command tags after which an error no longer undoes the earlier statements. */
const KEEPING_COMMANDS = new Set(['COMMIT', 'PREPARE TRANSACTION']);

export class EditorSession {
  /** How the previous session ended, if the user did not end it. */
  loss: { readonly hadTransaction: boolean; readonly reason: string } | undefined;
  readonly #onChange: () => void;
  #session: SqlSession | undefined;
  #running: Promise<Outcome> | undefined;
  #scatters = false;

  constructor(onChange: () => void = () => {}) {
    this.#onChange = onChange;
  }

  get status(): SessionStatus {
    return this.#session?.status ?? 'closed';
  }

  get hasTransaction(): boolean {
    return isOpen(this.status);
  }

  /** Never rejects. */
  async run(connect: () => Promise<string>, request: RunRequest): Promise<Outcome> {
    this.#running = this.#run(connect, request).catch((error: Error) => ({ outputs: [], error }));
    const outcome = await this.#running;
    this.#running = undefined;
    return outcome;
  }

  /** Ends the session after its current run. The page may be gone, so the console's banner reports what happened. */
  async end(branchName: string): Promise<void> {
    const last = await this.#running;
    const hadTransaction = this.hasTransaction;
    this.close();
    if (last?.error !== undefined) reportLateFailure(`Run SQL on ${branchName}`, last.error);
    if (hadTransaction) reportLateOutcome(`The SQL editor's open transaction on ${branchName} was rolled back.`);
    else if (last !== undefined && last.error === undefined) {
      reportLateOutcome(`The SQL editor's run on ${branchName} has completed.`);
    }
  }

  close(): void {
    this.#session?.close();
    this.#onChange();
  }

  async #run(connect: () => Promise<string>, { text, isReadOnly, explains, scatters, signal }: RunRequest) {
    const statements = statementsOf(text).map((each) => (explains ? `EXPLAIN (FORMAT JSON) ${each}` : each));
    if (statements.length === 0) throw new Error('There is no statement to run.');
    const session = this.status === 'closed' ? await this.#open(await connect(), signal) : this.#session!;
    const before = session.status;
    // A rollback can undo the setting, so it is repeated.
    this.#scatters ||= scatters;
    if (this.#scatters && before !== 'failed transaction') await session.statement(`SET strata.scatter = ${scatters}`);
    let outcome: Outcome;
    if (before === 'idle' && (isReadOnly || explains)) outcome = await runReadOnly(session, statements, signal);
    else if (explains) outcome = await explainInTransaction(session, statements, signal);
    else if (isReadOnly) throw new Error('End the open transaction first.');
    else outcome = withRollback(await session.script(text, signal), session.status);
    if (outcome.error instanceof OutcomeUnknown) this.#lose(before, undefined);
    return outcome;
  }

  async #open(connectionString: string, signal: AbortSignal): Promise<SqlSession> {
    this.#session = await SqlSession.open(connectionString, signal);
    this.#session.onLost = (status, error) => this.#lose(status, error);
    this.loss = undefined;
    this.#scatters = false;
    return this.#session;
  }

  #lose(status: SessionStatus, error: Error | undefined): void {
    this.loss = { hadTransaction: isOpen(status), reason: error?.message ?? 'the connection was lost' };
    this.#onChange();
  }
}

function isOpen(status: SessionStatus): boolean {
  return status === 'in transaction' || status === 'failed transaction';
}

/** The planner can call functions. After an error, the user's rollback turns the connections on again. */
async function explainInTransaction(
  session: SqlSession,
  statements: readonly string[],
  signal: AbortSignal,
): Promise<Reply> {
  let all: Reply = { outputs: [], error: (await session.statement(NO_OUTBOUND)).error };
  for (const statement of statements) {
    if (all.error !== undefined) break;
    const { outputs, error } = await session.statement(statement, [], signal);
    all = { outputs: [...all.outputs, ...outputs], error };
  }
  if (session.status === 'in transaction') await session.statement('SET LOCAL strata.outbound TO DEFAULT');
  return all;
}

/** After an error that leaves no transaction open, Postgres has rolled back everything since the last commit. */
function withRollback(reply: Reply, status: SessionStatus): Outcome {
  if (reply.error === undefined || status !== 'idle') return reply;
  const kept = reply.outputs.findLastIndex((each) => isResult(each) && KEEPING_COMMANDS.has(each.command ?? ''));
  return { ...reply, rolledBackFrom: kept + 1 };
}
