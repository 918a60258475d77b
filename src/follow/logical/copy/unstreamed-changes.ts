/** Reads ahead in the backlog for signs of changes that the stream cannot apply, but that belong to its commits. */
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import type { Parts } from '../parts.ts';
import { readLabel } from '../stream/decoding.ts';
import { ChangeScan } from './change-scan.ts';
import { hasVanished } from './large-object-watch.ts';
import { findWrittenObjects } from './large-objects.ts';
import { scanEnd } from './pending-changes.ts';
import { isView, readViewStorages } from './view-copies.ts';

/** The types that vacuumlo also takes for references to large objects. */
const REFERENCE_TYPE = /^oid$|(^|\.)lo$/;
const REFERENCES_MAX = 1_000;

export class UnstreamedChanges {
  /** The materialized views that were refreshed concurrently. */
  readonly views = new Set<number>();
  /** The large objects to which changed rows refer. */
  readonly largeObjects = new Set<number>();
  readonly #parts: Parts;
  readonly #watched: readonly SchemaObject[];
  readonly #scan: ChangeScan | undefined;

  constructor(parts: Parts) {
    const { phase } = parts.state.summary;
    const isWatched = (object: SchemaObject) =>
      object.table
        ? object.table.columns.some(({ typeName }) => REFERENCE_TYPE.test(typeName))
        : object.copy!.outdatedAtMs === undefined;
    this.#parts = parts;
    this.#watched = phase === 'loading' ? [] : parts.state.objects().filter((each) => each.copy && isWatched(each));
    this.#scan = this.#watched.length === 0 ? undefined : new ChangeScan(parts, this.#watched);
  }

  /** See `PendingChanges.advance`. */
  async advance(barrier?: Lsn): Promise<void> {
    if (this.#scan === undefined) return;
    await this.#scanUntil(await scanEnd(this.#parts, barrier));
  }

  /** Returns true if only a synchronization can apply the commits before `lsn` as a whole. */
  async occurBefore(lsn: Lsn): Promise<boolean> {
    const { probe, state, target, objectWatch } = this.#parts;
    const { phase, largeObjects, activity } = state.summary;
    if (phase !== 'following') return false;
    const { method, text } = await objectWatch.read(probe.client);
    if (text !== largeObjects) return true;
    await this.#scanUntil(lsn);
    const referenced = [...this.largeObjects];
    if (await hasVanished(probe.client, referenced)) return true;
    if (method === 'unwatched' && (await findWrittenObjects(probe.client, target, referenced)).length > 0) return true;
    const storages = await readViewStorages(probe.client, this.#watched.filter(isView));
    return this.views.size > 0 || Object.entries(storages).some(([oid, storage]) => storage !== activity[Number(oid)]);
  }

  async #scanUntil(lsn: Lsn): Promise<void> {
    for await (const { object, change } of this.#scan?.until(lsn) ?? []) {
      if (isView(object)) this.views.add(object.oid);
      else if ('row' in change && this.largeObjects.size < REFERENCES_MAX) {
        for (const [i, cell] of change.row.cells.entries()) {
          const oid = cell && REFERENCE_TYPE.test(readLabel(change.row.labels[i]!).type) && Number(cell.toString());
          if (oid && oid === oid >>> 0) this.largeObjects.add(oid);
        }
      }
    }
  }
}
