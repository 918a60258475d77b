/** The rows of `follows`, and the source's connection parameters, which are stored only encrypted. */
import type { FollowExclusions, FollowMethod, SourceConnection } from '../../api/follow/follower.ts';
import type { RecordedSource } from '../../api/follow/source-state.ts';
import type { ServerIdentity } from '../../follow/source/source-objects.ts';
import type { ControlContext } from '../core/context.ts';
import { sealSourceRecord, sourceRecordOf } from '../endpoints/adoption-notes.ts';
import { visibleBranch } from '../metadata/conditions.ts';
import type { BranchRow, FollowRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

export interface FollowedSource {
  readonly connection: SourceConnection;
  readonly label: string;
}

export interface NewCopy {
  readonly slotName: string;
  readonly method: FollowMethod;
  readonly source: FollowedSource;
  readonly exclusions: FollowExclusions;
  readonly copyJobs?: number | null;
}

type RecordsContext = Pick<ControlContext, 'metadata' | 'secrets' | 'now'>;

export class FollowRecords {
  readonly #context: RecordsContext;

  constructor(context: RecordsContext) {
    this.#context = context;
  }

  /**
   * Returns all rows of `follows`, oldest first, including those of deleted projects. There is one for each copy of a
   * source.
   */
  all(): FollowRow[] {
    return this.#context.metadata.all(db.selectFrom('follows').selectAll().orderBy('created_at'));
  }

  find(id: string): FollowRow | undefined {
    return this.#context.metadata.byId('follows', id);
  }

  /** Returns the followed branch, or undefined if it or its project is deleted. */
  branchOf({ branch_id: id }: FollowRow): BranchRow | undefined {
    return this.#context.metadata.get(visibleBranch(id));
  }

  insert(branch: BranchRow, { slotName: id, method, source, exclusions, copyJobs = null }: NewCopy): FollowRow {
    const row = {
      ...{ id, project_id: branch.project_id, branch_id: branch.id, timeline_id: branch.timeline_id, method },
      ...this.sourceColumns(id, source),
      ...{ exclusions: JSON.stringify(exclusions), copy_jobs: copyJobs, slot_server: null, sealed_settings: null },
      ...{ application: null, watch: null, sealed_late_writes: null },
      ...{ copied_lsn: null, copied_at: null, stop_reason: null, stop_message: null },
      ...{ stopped_at: null, ended_at: null, released_at: null, failed_over_at: null, created_at: this.#context.now() },
    };
    this.#context.metadata.insert('follows', row);
    return row;
  }

  update(id: string, change: Partial<FollowRow>): void {
    this.#context.metadata.run(db.updateTable('follows').set(change).where('id', '=', id), id);
  }

  delete(id: string): void {
    this.#context.metadata.run(db.deleteFrom('follows').where('id', '=', id), id);
  }

  /** Records that following cannot continue without a new copy. Keeps the first reason. */
  stop(id: string, reason: string, message: string): void {
    if (this.find(id)?.stopped_at !== null) return;
    this.update(id, { stop_reason: reason, stop_message: message, stopped_at: this.#context.now() });
  }

  end(id: string): void {
    const at = this.#context.now();
    this.update(id, { stopped_at: this.find(id)!.stopped_at ?? at, ended_at: at });
  }

  /** Stores a new address or password of the source, and resumes following if `mayResume`. */
  setSource(row: FollowRow, source: FollowedSource): void {
    const running = { stop_reason: null, stop_message: null, stopped_at: null, released_at: null };
    this.update(row.id, { ...this.sourceColumns(row.id, source), ...(mayResume(row) && running) });
  }

  sourceOf({ id, sealed_source: sealed }: Pick<FollowRow, 'id' | 'sealed_source'>): SourceConnection {
    return JSON.parse(this.#context.secrets.open(sealed!, sealedFor(id))) as SourceConnection;
  }

  recorded(id: string): RecordedSource {
    return sourceRecordOf(this.#context, this.find(id));
  }

  /** Replaces the given parts of what is recorded about the source. */
  record(id: string, parts: RecordedSource): void {
    this.update(id, { sealed_settings: sealSourceRecord(this.#context, id, { ...this.recorded(id), ...parts }) });
  }

  sourceColumns(id: string, { connection, label }: FollowedSource) {
    const sealed = this.#context.secrets.seal(JSON.stringify(connection), sealedFor(id));
    return { source_label: label, sealed_source: sealed };
  }
}

/** Returns true if following has stopped, but another server may still have the WAL that it needs. */
export function mayResume({ method, stop_reason: reason }: FollowRow): boolean {
  return method === 'physical' && (reason === 'slot-lost' || reason === 'diverged');
}

export function exclusionsOf(row: FollowRow): FollowExclusions {
  return JSON.parse(row.exclusions) as FollowExclusions;
}

/** Returns the server on which the slot was last seen. */
export function slotServerOf({ slot_server: server }: Pick<FollowRow, 'slot_server'>): ServerIdentity | undefined {
  return server === null ? undefined : (JSON.parse(server) as ServerIdentity);
}

function sealedFor(id: string): string {
  return `source of ${id}`;
}
