/**
 * Runs the script of a merge request, in the same way for a rehearsal and for an approval. The rows and notices that
 * its statements return are discarded.
 */
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, DatabaseError, Query, type QueryConfig } from 'pg';
import type {
  RehearsedScript,
  ScriptJob,
  ScriptJournal,
  ScriptOutcome,
  ScriptStatement,
  ScriptStep,
} from '../../api/scripts/script-runner.ts';
import { ADMIN_DATABASE, type AdminAddress } from '../../compute/admin/admin.ts';
import { withAdminSession } from '../../compute/admin/admin-sessions.ts';
import type { Compute } from '../../compute/compute.ts';
import { findUnusable, readOldObjects } from '../../merge/unusable-objects.ts';
import { runRaw } from '../../pg-tools/raw-query.ts';
import { EXPRESSION_DEFAULTS } from '../../pg-tools/server-settings.ts';
import { arrayLiteral, literal } from '../../postgres/sql-text.ts';
import { finishRecording, startRecording } from '../recording/recording.ts';
import { CONFINE, endScriptSession, loginOf, openScriptSession } from './script-session.ts';
import { BEFORE_RESULT, STEP_RESULT, type StepResult } from './step-result.ts';

/** How often the session is checked for a wait beyond the lock timeout, which the script may have raised. */
const WATCH_INTERVAL_MS = 250;
/** How long a concurrent index build waits for one of the target's transactions. Other merges wait for it. */
const CONCURRENT_WAIT_MS = 3_600_000;
const MESSAGE_LENGTH_MAX = 2000;
const LOCK_NOT_AVAILABLE = '55P03';

/** A prepared transaction has the process ID 0. It may never end, so the shorter limit always applies to it. */
const END_WAITING = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity a
  WHERE usename = $1 AND ($3 OR wait_event_type = 'Lock' AND EXISTS (
    SELECT FROM pg_locks WHERE pid = a.pid AND waitstart < clock_timestamp()
      - CASE WHEN 0 = ANY (pg_blocking_pids(a.pid)) THEN $2::float8 ELSE $4::float8 END * interval '1 ms'))`;
const BEFORE_REHEARSAL = `SELECT
  ARRAY(SELECT indexrelid::regclass::text FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE NOT indisvalid AND relkind = 'i' ORDER BY 1) AS "invalidIndexes",
  ARRAY(SELECT DISTINCT relname::text FROM pg_class
    WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 1) AS "unloggedTables"`;
const RESULT_SETTINGS = `SELECT pg_catalog.json_object_agg(name, pg_catalog.current_setting(name)) AS settings
  FROM pg_catalog.unnest(${arrayLiteral([
    ...Object.keys(EXPRESSION_DEFAULTS),
    ...['client_encoding', 'standard_conforming_strings', 'backslash_quote', 'array_nulls', 'quote_all_identifiers'],
    ...['lc_monetary', 'xmloption', 'row_security', 'check_function_bodies', 'session_replication_role'],
    ...['default_tablespace', 'default_table_access_method', 'default_toast_compression'],
  ])}::pg_catalog.text[]) AS name`;
/** Makes the WAL durable, so that no crash can undo an earlier step, or let Postgres reuse its transaction ID. */
const FLUSH = `SELECT pg_logical_emit_message(true, 'strata', '')`;

interface RunOptions {
  readonly journal?: ScriptJournal;
  readonly signal?: AbortSignal;
  /** Called for each statement that the session sends. `number` is undefined if it is not one of the script's. */
  readonly onSend?: (number: number | undefined) => void;
}

export async function rehearseScript(compute: Compute, job: ScriptJob, signal: AbortSignal): Promise<RehearsedScript> {
  const address = compute.adminAddress;
  const before = await withAdminSession(address, job.database, (admin) =>
    admin.query<Pick<RehearsedScript, 'invalidIndexes' | 'unloggedTables'>>(BEFORE_REHEARSAL),
  );
  const old = await withAdminSession(address, job.database, readOldObjects);
  const numbers: (number | undefined)[] = [];
  await startRecording(compute);
  const outcome = await runScript(address, job, { signal, onSend: (number) => numbers.push(number) });
  const recorded = await finishRecording(compute);
  const statements = recorded.statements.flatMap((each) => {
    const number = numbers[each.number - 1];
    return number === undefined ? [] : { ...each, number };
  });
  const unusable = await withAdminSession(address, job.database, (admin) => findUnusable(admin, old));
  return {
    ...outcome,
    unusable: unusable.map(({ message }) => message),
    recording: { ...recorded, statements, statement_count: numbers.filter((each) => each !== undefined).length },
    ...before.rows[0]!,
  };
}

export function runScript(address: AdminAddress, job: ScriptJob, options: RunOptions): Promise<ScriptOutcome> {
  return withAdminSession(address, ADMIN_DATABASE, async (admin) => {
    await endScriptSession(address, job.id);
    try {
      const client = await openScriptSession(address, admin, job);
      return await new ScriptRun(client, admin, job, options).run().finally(() => client.end());
    } finally {
      // If this fails, the next script or merge drops the role.
      await endScriptSession(address, job.id).catch(() => {});
    }
  });
}

class ScriptRun {
  readonly #client: Client;
  readonly #admin: Client;
  readonly #job: ScriptJob;
  readonly #options: RunOptions;
  readonly #digests: string[] = [];
  /** The number of the script's statement that was sent last. */
  #number: number;
  #hasApplied = false;
  #isConcurrent = false;

  constructor(client: Client, admin: Client, job: ScriptJob, options: RunOptions) {
    this.#client = client;
    this.#admin = admin;
    this.#job = job;
    this.#options = options;
    this.#number = job.steps[0]?.first ?? 1;
  }

  async run(): Promise<ScriptOutcome> {
    const { statements, steps, lockTimeoutMs } = this.#job;
    await this.#sendOwn(CONFINE);
    const over = new AbortController();
    const wasEnded = this.#watch(over.signal).catch(() => false);
    try {
      // This also caches the catalogs, which the later checks read while the script holds locks.
      await this.#checkCommitted();
      const [start] = await this.#sendOwn<Pick<ScriptOutcome, 'settings'>>(RESULT_SETTINGS);
      for (const each of statements.slice(0, this.#number - 1)) if (each.kind === 'setting') await this.#send(each);
      for (const step of steps) await this.#runStep(step);
      return { digests: this.#digests, ...start };
    } catch (error) {
      over.abort();
      const why = (await wasEnded)
        ? { sqlState: LOCK_NOT_AVAILABLE, message: `the lock timeout of ${lockTimeoutMs} ms was exceeded` }
        : describe(error as Error);
      return { digests: this.#digests, failure: { number: this.#number, ...why } };
    } finally {
      over.abort();
    }
  }

  async #runStep(step: ScriptStep): Promise<void> {
    const { journal } = this.#options;
    const statements = this.#job.statements.slice(step.first - 1, step.last);
    if (step.kind === 'standalone') {
      this.#hasApplied = true;
      await journal?.willApply(step, undefined);
      await (statements[0]!.isConcurrent ? this.#sendConcurrent(statements[0]!) : this.#send(statements[0]!));
      await this.#admin.query(FLUSH);
      await this.#checkCommitted();
    } else {
      const commit = statements[0]!.kind === 'begin' ? statements.pop() : undefined;
      if (commit === undefined) await this.#sendOwn('BEGIN');
      for (const each of statements) await this.#send(each);
      const xid = await this.#checkResult();
      await this.#admin.query(FLUSH);
      this.#hasApplied = true;
      await journal?.willApply(step, xid);
      await (commit === undefined ? this.#sendOwn('COMMIT') : this.#send(commit));
    }
    await journal?.didApply(step);
  }

  async #checkCommitted(): Promise<void> {
    await this.#sendOwn('BEGIN');
    await this.#checkResult();
    await this.#sendOwn('ROLLBACK');
  }

  /** Throws if the step must not commit. Returns the ID of the current transaction. */
  async #checkResult(): Promise<string> {
    for (const sql of BEFORE_RESULT) await this.#sendOwn(sql);
    const { xid, digest, queue } = (await this.#sendOwn<StepResult>(STEP_RESULT))[0]!;
    if (queue !== null) {
      throw new Error(`a script cannot add jobs to ${queue}, because they have network access: ask a maintainer`);
    }
    if (digest !== (this.#job.expectedDigests?.[this.#digests.length] ?? digest)) {
      throw new Error(
        'the resulting objects or privileges differ from those of the rehearsal: ' +
          'another session has changed the schema, or the script depends on something that has changed',
      );
    }
    this.#digests.push(digest);
    return xid;
  }

  async #send({ number, sql, copyData }: ScriptStatement): Promise<void> {
    this.#number = number;
    this.#options.onSend?.(number);
    if (copyData !== undefined) return void (await runRaw(this.#client, Buffer.from(sql), [Buffer.from(copyData)]));
    // The extended protocol accepts only one statement, so no COMMIT can be hidden in it. With a listener for rows,
    // `pg` does not collect them.
    const query = new Query({ text: sql, queryMode: 'extended' } as QueryConfig).on('row', () => {});
    await once(this.#client.query(query), 'end');
  }

  /** The lock timeout protects the clients that queue behind a statement. Here it would only leave an invalid index. */
  async #sendConcurrent(statement: ScriptStatement): Promise<void> {
    const [before] = await this.#sendOwn<{ lock_timeout: string }>('SHOW lock_timeout');
    await this.#sendOwn('SET lock_timeout = 0');
    this.#isConcurrent = true;
    await this.#send(statement);
    this.#isConcurrent = false;
    await this.#sendOwn(`SET lock_timeout = ${literal(before!.lock_timeout)}`);
  }

  async #sendOwn<Row extends object>(sql: string): Promise<Row[]> {
    this.#options.onSend?.(undefined);
    return (await this.#client.query<Row>(sql)).rows;
  }

  /** Ends the session if it waits too long for a lock, or if the caller has left. Rejects when the run is over. */
  async #watch(signal: AbortSignal): Promise<true> {
    const { id, lockTimeoutMs } = this.#job;
    for (;;) {
      await sleep(WATCH_INTERVAL_MS, undefined, { signal });
      const cancelled = this.#options.signal ?? (this.#hasApplied ? undefined : this.#options.journal?.signal);
      const limitMs = lockTimeoutMs + WATCH_INTERVAL_MS;
      const longerMs = Math.max(limitMs, this.#isConcurrent ? CONCURRENT_WAIT_MS : 0);
      const values = [loginOf(id), limitMs, cancelled?.aborted === true, longerMs];
      if ((await this.#admin.query(END_WAITING, values)).rowCount !== 0) return true;
    }
  }
}

function describe(error: Error): { readonly sqlState: string | undefined; readonly message: string } {
  if (!(error instanceof DatabaseError)) return { sqlState: undefined, message: error.message };
  const message = [error.message, error.detail, error.hint].filter(Boolean).join('; ');
  return { sqlState: error.code, message: message.slice(0, MESSAGE_LENGTH_MAX) };
}
