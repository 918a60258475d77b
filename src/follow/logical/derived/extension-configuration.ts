/**
 * Keeps the configuration tables of extensions equal to the source's. As in pg_dump, an extension's condition separates
 * the user's rows from those of its script. The two sides can have other versions of the extension, and therefore other
 * such rows, so the stream cannot be applied. Instead, each batch checks the tables' row versions, and a
 * synchronization replaces the user's rows of those that have changed.
 *
 * The project's role writes the rows, so they can contain nothing that a project owner could not write there.
 */
import type { Client } from 'pg';
import { JOB_SCHEDULER, JOBS_DATABASE } from '../../../api/settings/preload-libraries.ts';
import { copyLines } from '../../../pg-tools/copy-out.ts';
import { runRaw } from '../../../pg-tools/raw-query.ts';
import { adaptJobs, JOBS_TABLE } from '../../../pg-tools/restore/scheduled-jobs.ts';
import { arrayLiteral } from '../../../postgres/sql-text.ts';
import { JOBS_START, schedulerSettings } from '../../source/scheduler.ts';
import type { BranchState, CopiedConfiguration, FollowedSequence } from '../branch-state.ts';
import { CONFIGURATION } from '../source/extension-relations.ts';
import type { Probe, Scope } from '../source/probe.ts';
import { withScope } from '../source/scope.ts';
import { ask, sourceError } from '../source/sessions.ts';
import type { SourceSnapshot } from '../source/snapshot.ts';
import { isRejection, type TargetSession } from '../target/session.ts';

interface Relation extends FollowedSequence {
  readonly isSequence: boolean;
  /** A WHERE clause, or an empty text. */
  readonly condition: string;
  readonly columns: string;
}

type Outcome = Omit<CopiedConfiguration, 'version'>;

/** What a synchronization has read from its snapshot. */
export interface ConfigurationCopy {
  readonly relations: readonly Relation[];
  readonly sequences: readonly FollowedSequence[];
  readonly versions: readonly string[];
  /** The rows of the tables to replace, in COPY's text format. */
  readonly rows: ReadonlyMap<Relation, readonly Buffer[]>;
  readonly database: string;
  readonly roles: readonly { readonly oid: number; readonly name: string }[];
}

/** Keeps the checks below 5 % of a CPU of the source. */
const [PAUSE_FACTOR, PAUSE_MS_MAX] = [25, 3_000];
/** Policies, as on cron.job, hide rows instead of causing an error. The catalog's notes name such tables. */
const WITH_POLICIES = 'SET LOCAL row_security = on';
const ROLES = 'SELECT oid, rolname AS name FROM pg_roles';

export class ExtensionConfiguration {
  /** The least interval between batches. */
  pauseMs = 0;
  readonly #probe: Probe;
  readonly #target: TargetSession;
  readonly #state: BranchState;
  readonly #scope: Scope;
  /** The tables to copy again although they have not changed. */
  readonly #retried = new Set<string>();
  #relations: readonly Relation[] | undefined;
  /** The last check that found no change. */
  #checked: { readonly visibility: string; readonly copied: unknown } | undefined;

  constructor(probe: Probe, target: TargetSession, state: BranchState, scope: Scope) {
    [this.#probe, this.#target, this.#state, this.#scope] = [probe, target, state, scope];
  }

  /** The source's tables that are copied. */
  get tableOids(): number[] {
    return this.#relations?.flatMap(({ oid, isSequence }) => (isSequence ? [] : oid)) ?? [];
  }

  get hasRetries(): boolean {
    return this.#retried.size > 0;
  }

  /** Makes the next synchronization copy the tables whose rows the target has rejected. */
  retryRejected(): void {
    for (const [name, { isRejected }] of Object.entries(this.#state.summary.configuration ?? {}))
      if (isRejected) this.#retried.add(name);
  }

  /** Returns true if a synchronization is needed. The source's schema and roles must be unchanged. */
  async hasChanged(): Promise<boolean> {
    const { client } = this.#probe;
    const { phase, configuration: copied = {} } = this.#state.summary;
    if (phase !== 'following') return false;
    const relations = (this.#relations ??= await this.#list(client));
    if (relations.length === 0) this.pauseMs = 0;
    if (relations.length !== Object.keys(copied).length) return true;
    if (relations.length === 0) return false;
    const [now] = await ask<{ visibility: string }>(client, 'SELECT pg_current_snapshot()::text AS visibility');
    if (now!.visibility === this.#checked?.visibility && copied === this.#checked.copied) return false;
    const startedAtMs = performance.now();
    const versions = await readVersions(client, relations);
    // One slow check must not delay the next batch.
    const pauseMs = PAUSE_FACTOR * (performance.now() - startedAtMs);
    this.pauseMs = Math.min(pauseMs, 2 * this.pauseMs + PAUSE_FACTOR, PAUSE_MS_MAX);
    if (relations.some(({ name }, i) => copied[name]?.version !== versions[i])) return true;
    this.#checked = { visibility: now!.visibility, copied };
    return false;
  }

  /** With `isWhole`, it reads unchanged tables too: the target may lose an extension, or a table that a row names. */
  async read(snapshot: SourceSnapshot, isWhole: boolean): Promise<ConfigurationCopy> {
    const { client } = snapshot;
    const relations = await this.#list(client);
    const rows = new Map<Relation, Buffer[]>();
    const versions = await readVersions(client, relations);
    for (const [i, relation] of relations.entries()) {
      const { name, columns, condition, isSequence } = relation;
      const isCurrent = this.#state.summary.configuration?.[name]?.version === versions[i] && !this.#retried.has(name);
      if (isSequence || (!isWhole && isCurrent)) continue;
      const lines = copyLines(client, `SELECT ${columns} FROM ONLY ${name} ${condition}`);
      const fail = (error: unknown): Promise<never> => Promise.reject(sourceError(error, client));
      rows.set(relation, await Array.fromAsync(lines).catch(fail));
    }
    await snapshot.unlock();
    const hasJobs = [...rows.keys()].some(({ name }) => name === JOBS_TABLE);
    const roles = hasJobs ? await ask<ConfigurationCopy['roles'][number]>(client, ROLES) : [];
    const sequences = relations.flatMap(({ isSequence, oid, name, isAscending }) =>
      isSequence ? { oid, name, isAscending } : [],
    );
    return { relations, sequences, versions, rows, roles, database: client.database! };
  }

  /**
   * Writes the rows as soon as the extensions exist, because a column, a row or an index can need them, as with an SRID
   * of PostGIS. Rows that name later objects may be rejected, so `write` replaces all of them again and reports that.
   */
  async writeEarly(copy: ConfigurationCopy): Promise<void> {
    const relations = [...copy.rows.keys()].filter(({ name }) => name !== JOBS_TABLE);
    const conditions = await this.#conditionsInTarget(relations);
    for (const relation of relations) {
      const condition = conditions.get(relation.name);
      if (condition !== undefined) await this.#replace(relation, condition, copy);
    }
  }

  /**
   * Writes the rows in the target's open transaction, after all objects and roles exist. Returns the notes, and the
   * sequences that the target has too.
   */
  async write(copy: ConfigurationCopy): Promise<{ notes: string[]; sequences: FollowedSequence[] }> {
    const { relations, versions, rows } = copy;
    const [before, configuration] = [this.#state.summary.configuration, {} as Record<string, CopiedConfiguration>];
    const conditions = await this.#conditionsInTarget(relations);
    for (const [i, relation] of relations.entries()) {
      const { name } = relation;
      const condition = conditions.get(name);
      let outcome: Outcome = before?.[name] ?? { notes: [] };
      if (condition === undefined)
        outcome = { notes: [`${name} is not copied, because Strata's version of its extension lacks it`] };
      else if (rows.has(relation)) outcome = await this.#replace(relation, condition, copy);
      configuration[name] = { ...outcome, version: versions[i]! };
      if (rows.has(relation)) this.#retried.delete(name);
    }
    for (const name of this.#retried) if (!configuration[name]?.isRejected) this.#retried.delete(name);
    this.#state.summarize({ configuration });
    this.#relations = undefined;
    const notes = Object.values(configuration).flatMap((each) => each.notes);
    if (this.#hasScheduler) notes.push(`the ${JOB_SCHEDULER} jobs arrive without their history, and ${JOBS_START}`);
    return { notes, sequences: copy.sequences.filter(({ name }) => conditions.has(name)) };
  }

  /** Returns the settings with which the branch's endpoint runs the source's jobs, if there is a scheduler. */
  async jobSettings(): Promise<Record<string, string> | undefined> {
    if (!this.#hasScheduler) return undefined;
    return { ...(await schedulerSettings(this.#probe.client)), [JOBS_DATABASE]: this.#target.database };
  }

  get #hasScheduler(): boolean {
    return this.#state.objects().some(({ kind, name }) => kind === 'EXTENSION' && name === JOB_SCHEDULER);
  }

  #list(client: Client): Promise<Relation[]> {
    return ask(client, `${withScope(this.#scope.exclusions)} ${CONFIGURATION}`);
  }

  /** Returns the target's own condition for each of the relations that it has. */
  async #conditionsInTarget(relations: readonly Relation[]): Promise<Map<string, string>> {
    if (relations.length === 0) return new Map();
    const found = await this.#target.readQualified<{ name: string; condition: string }>(
      `SELECT name, coalesce((SELECT extcondition[array_position(extconfig, relation::oid)] FROM pg_extension
           WHERE relation = ANY (extconfig)), '') AS condition
       FROM unnest(${arrayLiteral(relations.map(({ name }) => name))}::text[]) AS name, to_regclass(name) AS relation
       WHERE relation IS NOT NULL`,
    );
    return new Map(found.map(({ name, condition }) => [name, condition]));
  }

  /** If the target rejects the rows, the table keeps its previous ones, and the returned note says why. */
  async #replace(relation: Relation, condition: string, { rows, database, roles }: ConfigurationCopy) {
    const { client } = this.#target;
    const { name, columns } = relation;
    await client.query('SAVEPOINT configuration');
    try {
      await client.query(`DELETE FROM ONLY ${name} ${condition}`);
      await runRaw(client, Buffer.from(`COPY ${name} (${columns}) FROM STDIN`), rows.get(relation));
      const names = this.#state.summary.privileges?.names ?? {};
      const renamedRoles = new Map(roles.map(({ oid, name: role }) => [role, names[oid] ?? role]));
      const notes = name === JOBS_TABLE ? await adaptJobs(client, { database, renamedRoles, runsOrphans: false }) : [];
      await client.query('RELEASE configuration');
      return { notes };
    } catch (error) {
      if (!isRejection(error)) throw error;
      await client.query('ROLLBACK TO configuration; RELEASE configuration');
      return { notes: [`could not copy the rows of ${name}: ${error.message}`], isRejected: true };
    }
  }
}

/** Returns, for each relation, a text that changes with its rows. Sequences are followed like those of the user. */
async function readVersions(client: Client, relations: readonly Relation[]): Promise<string[]> {
  if (relations.length === 0) return [];
  const versions = relations.map(({ name, isSequence }) =>
    isSequence ? `''` : `(SELECT concat(count(*), ' ', sum(hashtext(xmin::text))) FROM ONLY ${name})`,
  );
  const [row] = await ask<{ all: string[] }>(client, `${WITH_POLICIES}; SELECT ARRAY[${versions.join()}] AS all`);
  return relations.map(({ oid, columns }, i) => `${oid} ${row!.all[i]} ${columns}`);
}
