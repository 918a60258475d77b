/**
 * Runs the database imports that the API requests. Each is a separate `strata import --from` process, so a bad dump or
 * a hanging source cannot affect the platform. That command reads the source and creates the project, and removes the
 * project if it fails or is cancelled.
 */
import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createWriteStream, mkdirSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import { text } from 'node:stream/consumers';
import { flagOf, type Risk, RiskError } from '../../api/access/risks.ts';
import { interruptible, type Job, JobCancelled, type JobRunner } from '../../api/jobs/job.ts';
import type { DatabaseImportAdmin, DatabaseImportRequest } from '../../api/database-imports.ts';
import type { DatabaseImport } from '../../api/v2/imports.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { formatBytes } from '../../base/format.ts';
import { looksLikeConnectionString } from '../../pg-tools/source/connection-string.ts';
import { withoutPgVariables } from '../../postgres/pg-variables.ts';

export interface DatabaseImportsOptions {
  /** The platform's data directory. */
  readonly dataDirectory: string;
  /**
   * Set only in a Strata cluster. Returns the environment variables that let the `strata import` child process reach
   * the API.
   */
  readonly apiEnvironment?: () => NodeJS.ProcessEnv;
  readonly log: Logger;
}

interface Import {
  status: DatabaseImport;
  readonly target: Omit<DatabaseImportRequest, 'connection_string'>;
  readonly folder: string;
  isReceiving: boolean;
  readonly uploaded: PromiseWithResolvers<void>;
  job?: Job;
  done?: Promise<void>;
}

/** The fields of the output of `strata import --output json` that the API reports. */
interface Report {
  readonly project_id: string;
  readonly not_restored: readonly { readonly kind: string; readonly name: string; readonly message: string }[];
  readonly notes: readonly string[];
}

const UNDERWAY_MAX = 4;
const REMEMBERED_MAX = 20;
const NOTES_MAX = 100;

export class DatabaseImports implements DatabaseImportAdmin {
  readonly #options: DatabaseImportsOptions;
  readonly #directory: string;
  readonly #imports = new Map<string, Import>();
  readonly #watchers = new Set<() => void>();

  constructor(options: DatabaseImportsOptions) {
    this.#options = options;
    this.#directory = join(options.dataDirectory, 'imports');
    // Remove the uploaded dumps that a crashed platform left behind.
    rmSync(this.#directory, { recursive: true, force: true });
  }

  list(): readonly DatabaseImport[] {
    return Array.from(this.#imports.values(), ({ status }) => status).reverse();
  }

  begin({ connection_string: connectionString, ...target }: DatabaseImportRequest, jobs: JobRunner): DatabaseImport {
    if (connectionString !== undefined && !looksLikeConnectionString(connectionString)) {
      throw new StrataError(
        'bad-request',
        'connection_string is not a valid connection string: ' +
          'use the form postgresql://user:password@host:5432/database',
      );
    }
    const underway = [...this.#imports.values()].filter(({ status }) => isUnderway(status));
    if (underway.length >= UNDERWAY_MAX) {
      const names = underway.map(({ status }) => status.name).join(', ');
      throw new StrataError(
        'conflict',
        `${underway.length} imports are in progress (${names}): wait for one to finish, or cancel one`,
      );
    }
    const id = randomUUID();
    const state = connectionString === undefined ? 'receiving' : 'running';
    const directory = join(this.#directory, id);
    mkdirSync(directory, { recursive: true, mode: 0o700 });
    const { name, project_id: projectId, branch_id: branchId } = target;
    const into = projectId !== undefined && { project_id: projectId, branch_id: branchId };
    const status = { id, name, state, started_at: new Date().toISOString(), ...into } as const;
    const made: Import = { status, target, folder: directory, isReceiving: false, uploaded: Promise.withResolvers() };
    this.#imports.set(id, made);
    for (const each of [...this.#imports.values()].slice(0, -REMEMBERED_MAX)) {
      if (!isUnderway(each.status)) this.#imports.delete(each.status.id);
    }
    made.done = jobs
      .perform('dump_import', { projectId, branchId }, (job) => this.#run(made, job, connectionString))
      .catch((error: unknown) => {
        const { message } = toStrataError(error);
        this.#options.log.warn({ import: id, reason: message }, 'could not import a database');
        return { state: 'failed', error: message } as const;
      })
      .then((outcome) => {
        rmSync(directory, { recursive: true, force: true });
        this.#changed(made, { ...outcome, progress: undefined, finished_at: new Date().toISOString() });
      });
    this.#changed(made, {});
    return made.status;
  }

  async receive(
    id: string,
    part: Readable,
    { offset, size }: { readonly offset: number; readonly size: number },
  ): Promise<DatabaseImport> {
    const found = this.#get(id);
    const refusal = (next: string) =>
      new StrataError('conflict', `import ${id} cannot accept a part at offset ${offset}: ${next}`);
    const assertReceiving = () => {
      if (found.status.state !== 'receiving') throw refusal(`its state is ${found.status.state}`);
    };
    assertReceiving();
    const path = join(found.folder, 'dump');
    const have = statSync(path, { throwIfNoEntry: false })?.size ?? 0;
    if (found.isReceiving) throw refusal('another part is being uploaded');
    if (offset !== have) throw refusal(`the next part begins at ${have}`);
    found.isReceiving = true;
    try {
      await pipeline(part, createWriteStream(path, { flags: 'a', mode: 0o600 }));
    } finally {
      found.isReceiving = false;
    }
    assertReceiving(); // Check again, because the import may have been cancelled during the upload.
    const received = statSync(path).size;
    if (received >= size) {
      this.#changed(found, { state: 'running', progress: undefined });
      found.uploaded.resolve();
    } else {
      this.#changed(found, { progress: `${formatBytes(received)} of ${formatBytes(size)} received` });
    }
    return found.status;
  }

  async cancel(id: string): Promise<DatabaseImport> {
    const found = this.#get(id);
    if (isUnderway(found.status)) found.job?.cancel(new JobCancelled('it was cancelled'));
    else this.#imports.delete(id);
    await found.done;
    this.#changed(found, {});
    return found.status;
  }

  watch(onChange: () => void): () => void {
    this.#watchers.add(onChange);
    return () => this.#watchers.delete(onChange);
  }

  /** Cancels the running imports. The API must still be up, because their cleanup calls it. */
  async close(): Promise<void> {
    const underway = [...this.#imports.values()].filter(({ status }) => isUnderway(status));
    await Promise.all(underway.map(({ status }) => this.cancel(status.id)));
  }

  #get(id: string): Import {
    const found = this.#imports.get(id);
    if (found !== undefined) return found;
    throw new StrataError(
      'not-found',
      `import ${id} is not known: the platform has restarted, or no longer keeps its status`,
    );
  }

  async #run(started: Import, job: Job, input: string | undefined): Promise<Partial<DatabaseImport>> {
    const { dataDirectory, apiEnvironment } = this.#options;
    started.job = job;
    if (input === undefined) {
      await job.step('upload');
      job.progress = () => started.status.progress;
      await interruptible(job.signal, started.uploaded.promise, started.uploaded.resolve);
    }
    await job.step('restore');
    job.progress = () => started.status.progress;
    const from = input === undefined ? join(started.folder, 'dump') : '-';
    const platform = apiEnvironment === undefined ? ['--data-dir', dataDirectory] : [];
    const { name } = started.status;
    const [, script = ''] = process.argv;
    const command = ['import', '--from', from, ...whereTo(name, started.target)];
    if (started.target.acceptsOtherLocale) command.push(flagOf('accept_other_locale'));
    // Hide the PG* variables and ~/.pgpass, so that an API caller cannot use the credentials of the platform's user.
    const child = spawn(process.execPath, [...process.execArgv, script, ...command, ...platform, '--output', 'json'], {
      cwd: started.folder,
      env: {
        ...withoutPgVariables(process.env),
        ...apiEnvironment?.(),
        HOME: started.folder,
        STRATA_OPERATION: job.id,
      },
    });
    // Ignore errors in writing to the import process: it has exited, and reports its own error.
    child.stdin.on('error', () => {});
    child.stdin.end(input);
    let lastLine = '';
    createInterface({ input: child.stderr }).on('line', (line) => {
      lastLine = line;
      if (!line.startsWith('{')) this.#changed(started, { progress: line });
    });
    const ended = Promise.all([text(child.stdout), once(child, 'close')]);
    const [output] = await interruptible(job.signal, ended, () => child.killed || child.kill('SIGTERM'));
    const { exitCode, signalCode: signal } = child;
    if (exitCode !== 0) {
      // The import command installs its SIGTERM handler before it creates anything.
      const left = signal === 'SIGTERM' ? 'nothing was created' : `check ${name}: its contents are incomplete`;
      const { message, risks } =
        signal === null
          ? errorIn(lastLine)
          : { message: `the import was terminated (${signal}): ${left}`, risks: undefined };
      if (risks !== undefined) {
        this.#changed(started, { risks: [...risks] });
        throw new RiskError(risks);
      }
      throw job.signal.aborted ? new JobCancelled(message) : new StrataError('unavailable', message);
    }
    const report = JSON.parse(output) as Report;
    const notRestored = report.not_restored.map((each) => `not restored: ${each.kind} ${each.name}: ${each.message}`);
    const notes = [...notRestored, ...report.notes].slice(0, NOTES_MAX);
    return { state: 'finished', project_id: report.project_id, notes };
  }

  #changed(changed: Import, change: Partial<DatabaseImport>): void {
    changed.status = { ...changed.status, ...change };
    for (const onChange of this.#watchers) onChange();
  }
}

function whereTo(name: string, target: Import['target']): string[] {
  const { project_id: projectId, branch_id: branchId, database_name: database, into_nonempty: isIntoNonempty } = target;
  if (projectId === undefined || branchId === undefined) return ['--name', name];
  return [
    ...['--project', projectId, '--branch', branchId],
    ...(database === undefined ? [] : ['--database', database]),
    ...(isIntoNonempty ? ['--into-nonempty'] : []),
  ];
}

function isUnderway({ state }: DatabaseImport): boolean {
  return state === 'receiving' || state === 'running';
}

/** Extracts the error from the last line of the import command's standard error. */
function errorIn(line: string): { readonly message: string; readonly risks?: readonly Risk[] } {
  try {
    return JSON.parse(line) as ReturnType<typeof errorIn>;
  } catch {
    return { message: line === '' ? 'the import was cancelled' : line };
  }
}
