/**
 * A data directory import creates a project whose first branch is an existing Postgres cluster. Its states are:
 *
 * - `importing`: storage reads the data directory, and the branch is `init`. A restart abandons the import and removes
 *   its data.
 * - `starting`: the branch is `ready`, and its first compute adopts the cluster. A restart starts the compute again.
 * - `finished`: the project is an ordinary project.
 * - `failed`: the project is removed, unless `keep` was set or a user has created a branch in it.
 *
 * The import's row lasts as long as the project, because a branch from before the adoption must be adopted too. A
 * failed import's row is retained for at least a day, so that the client can read the error.
 */
import { interruptible } from '../../api/jobs/job.ts';
import { type ByteProgress, formatProgress } from '../../base/format.ts';
import { completeBuildAdvice } from '../../api/settings/pg-builds.ts';
import type { DataImportOptions } from '../../api/v2/imports.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { db, lit } from '../metadata/query.ts';
import type { DeletedProjects } from './deleted-projects.ts';
import type { Branches } from '../branches/branches.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { newImportId } from '../core/ids.ts';
import { chooseAmong, knownBuilds } from '../core/pg-builds.ts';
import type { CreatedProject, Projects } from './projects.ts';
import type { ImportRow, OperationRow } from '../metadata/metadata.ts';

export type BegunImport = Omit<CreatedProject, 'password'> & { readonly row: ImportRow };

const FAILED_RETENTION_MS = 24 * 3_600_000;
const PROGRESS_INTERVAL_MS = 1000;
const ABANDONED = 'the platform stopped before the import finished, and the import was rolled back: run it again';

interface ImportParts {
  readonly context: ControlContext;
  readonly branches: Pick<Branches, 'finishCreate'>;
  readonly endpoints: Pick<Endpoints, 'records' | 'lifecycle'>;
  readonly projects: Projects;
  readonly deletedProjects: Pick<DeletedProjects, 'removeUnfinished'>;
}

export class Imports {
  readonly #parts: ImportParts;

  constructor(parts: ImportParts) {
    this.#parts = parts;
  }

  get(id: string): ImportRow {
    const row = this.#parts.context.metadata.byId('imports', id);
    if (row === undefined) throw new StrataError('not-found', `import ${id} does not exist`);
    return row;
  }

  /** Returns the import's progress, or undefined unless storage is reading the data directory. */
  progress(row: ImportRow): Promise<ByteProgress | undefined> {
    return row.state === 'importing'
      ? this.#parts.context.storage.importProgress(row.timeline_id)
      : Promise.resolve(undefined);
  }

  /**
   * Starts an import. Resolves once the project is in the metadata, and continues in the background. Throws
   * `bad-request` if the directory cannot be imported.
   */
  async begin(options: DataImportOptions): Promise<BegunImport> {
    const { storage, operations, metadata, now } = this.#parts.context;
    const { pgVersion, notes, usesLz4 } = await storage.inspectImport(options.data_directory);
    const known = await knownBuilds(this.#parts.context, pgVersion);
    // The directory can have values that are compressed with LZ4, which only a scan of all its tables would find.
    const pgBuild = chooseAmong(known, pgVersion, options.pg_build, ['icu', 'lz4']);
    const build = known.find(({ name }) => name === pgBuild);
    if (usesLz4 && options.pg_build === undefined && build?.features.includes('lz4') === false) {
      throw new StrataError(
        'bad-request',
        `the directory compresses values with LZ4, which no build of Postgres ${pgVersion} here can read: ` +
          `${completeBuildAdvice(pgVersion)}, or import by connection string (--from)`,
      );
    }
    const id = newImportId();
    const { project, branch, endpoint, operationId } = await this.#parts.projects.insertWith(
      {
        pg_version: pgVersion,
        pg_build: pgBuild,
        name: options.name,
        branch: { role_name: options.role_name, outbound_connections: false },
      },
      'directory_import',
      undefined,
      ({ branch: first, ownerName }) =>
        metadata.insert('imports', {
          id,
          project_id: first.project_id,
          branch_id: first.id,
          timeline_id: first.timeline_id,
          data_directory: options.data_directory,
          owner_name: ownerName,
          keep: options.keep ? 1 : 0,
          state: 'importing',
          error: null,
          notes: JSON.stringify(notes),
          created_at: now(),
          updated_at: now(),
        }),
    );
    const work = this.#read(operationId, this.get(id)).then(() => this.#adopt(id));
    operations.inBackground(`import ${id}`, work);
    return { project, branch, endpoint, row: this.get(id), operationIds: [operationId] };
  }

  /**
   * Makes a running import fail and removes its data. Throws `conflict` once all data has been read; the project can
   * then be deleted instead.
   */
  cancel(id: string): ImportRow {
    const { operations } = this.#parts.context;
    const row = this.get(id);
    if (row.state === 'starting' || row.state === 'finished') {
      throw new StrataError(
        'conflict',
        `cannot cancel import ${id}: all data is already imported; ` +
          `delete project ${row.project_id} if you do not need it`,
      );
    }
    const reading = operations
      .unfinished()
      .find((each) => each.kind === 'directory_import' && each.branch_id === row.branch_id);
    // Clients of this route expect the operation to end as `failed`, not as `cancelled`.
    if (reading !== undefined)
      operations.job(reading.id).cancel(new StrataError('conflict', 'the import was cancelled'));
    return row;
  }

  /** An interrupted import is not resumed, because its directory may have changed and its client has disconnected. */
  abandon({ id, branch_id: branchId }: OperationRow): Promise<unknown> {
    const { metadata, operations } = this.#parts.context;
    operations.job(id).cancel(new StrataError('unavailable', ABANDONED));
    return this.#read(id, metadata.get(db.selectFrom('imports').selectAll().where('branch_id', '=', branchId))!);
  }

  #read(operationId: string, row: ImportRow): Promise<unknown> {
    const { storage } = this.#parts.context;
    return this.#parts.branches.finishCreate(operationId, row.branch_id, {
      create: async (job, timeline) => {
        await job.step('copy');
        const poll = () => this.progress(row).then((read) => (job.progress = () => read && formatProgress(read)));
        const timer = setInterval(() => void poll().catch(() => {}), PROGRESS_INTERVAL_MS).unref();
        const read = storage
          .importTimeline({ ...timeline, dataDirectory: row.data_directory })
          .finally(() => clearInterval(timer));
        const lsn = await interruptible(job.signal, read, () => storage.cancelImport(row.timeline_id));
        job.signal.throwIfAborted();
        return lsn;
      },
      onFinished: () => this.#setState(row.id, 'starting', null),
      onFailed: (error) => this.#setState(row.id, 'failed', error.message),
    });
  }

  #setState(id: string, state: ImportRow['state'], error: string | null): void {
    const { metadata, now } = this.#parts.context;
    metadata.run(db.updateTable('imports').set({ state, error, updated_at: now() }).where('id', '=', id));
  }

  /** After a restart, retries the first compute start of each import whose data directory was fully read. */
  resume(): void {
    const { metadata, operations, now } = this.#parts.context;
    metadata.run(
      db
        .deleteFrom('imports')
        .where('state', '=', lit('failed'))
        .where('updated_at', '<', now() - FAILED_RETENTION_MS)
        .where('project_id', 'not in', db.selectFrom('projects').select('id')),
    );
    for (const row of metadata.all(db.selectFrom('imports').selectAll().where('state', '=', lit('starting')))) {
      if (!this.#parts.projects.has(row.project_id)) continue;
      operations.inBackground(`import ${row.id}`, this.#adopt(row.id));
    }
  }

  /** Runs the compute's first start, which adopts the cluster. adoption-notes.ts stores the resulting report. */
  async #adopt(id: string): Promise<void> {
    const row = this.get(id);
    const { records, lifecycle } = this.#parts.endpoints;
    const [endpoint] = records.ofBranch(row.branch_id);
    try {
      if (endpoint === undefined) throw new StrataError('not-found', `branch ${row.branch_id} has no endpoint`);
      await lifecycle.wakes.together(() => lifecycle.wake(endpoint.id));
    } catch (error) {
      const { code, message } = toStrataError(error);
      // Do not fail the import if the platform is shutting down or the compute lacked memory, because the imported data
      // is not at fault. After a shutdown, `resume` retries the start. After a lack of memory, it is retried here.
      if (lifecycle.isClosed) return;
      if (code === 'out-of-memory') return this.#adopt(id);
      this.#setState(id, 'failed', `the cluster was read, but could not be started: ${message}`);
      // Remove the project of the failed import, unless `keep` is set or it has a user's branch. If a user has deleted
      // the project meanwhile, do not remove it, so that it can still be recovered.
      if (row.keep === 0 && this.#parts.projects.has(row.project_id)) {
        this.#parts.deletedProjects.removeUnfinished(this.#parts.projects.get(row.project_id));
      }
      throw error;
    }
  }
}
