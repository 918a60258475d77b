/**
 * Copies the rows of materialized views. A refresh in the branch would give other rows, because the source's are as old
 * as its last refresh. The branch refreshes a view itself only if the source's rows cannot be read.
 *
 * A synchronization needs each view as its snapshot has it. Rows from an earlier snapshot count if the view has kept
 * its storage, which a plain refresh replaces, and the stream has no concurrent refresh since.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { describeObject, type SchemaObject } from '../../../pg-tools/schema/objects.ts';
import { COLUMN, columns, relations } from '../../../postgres/catalog/relations.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import { asTable } from '../derived/materialized-views.ts';
import type { Parts } from '../parts.ts';
import type { Activity } from '../source/probe.ts';
import { ask, SourceBusy, SourceError } from '../source/sessions.ts';
import type { SourceSnapshot } from '../source/snapshot.ts';
import type { Moment } from '../source/visibility.ts';
import { ChangeScan } from './change-scan.ts';
import { KeylessTables } from './keyless-tables.ts';
import { scanEnd } from './pending-changes.ts';
import { isSmall } from '../../../pg-tools/table-ranges.ts';
import { nextReadAtMs } from './read-budget.ts';
import { type LoadingParts, RowLoader } from './row-loader.ts';
import { nameOf, type Projection, RowSnapshot } from './row-snapshot.ts';
import type { Rows } from './table-reader.ts';

const INSUFFICIENT_PRIVILEGE = '42501';
const SNAPSHOT_MS_MAX = 500;
/** The rows wait for a view until both limits are reached. Less applies to a view that is already outdated. */
const [PATIENCE_MS, MISSES_MAX, OUTDATED_MISSES_MAX] = [15_000, 3, 2];
const RESTLESS_MS = 60_000;
const POLL_MS = 100;

export interface ViewNeeds {
  readonly wanted: readonly SchemaObject[];
  readonly kept: ReadonlyMap<string, unknown>;
  readonly populated: readonly number[];
  /** The views that were refreshed concurrently, which keeps their storage. */
  readonly refreshed: ReadonlySet<number>;
}

type Patch = Pick<Rows, 'copy'> & { readonly write: (parts: LoadingParts) => Promise<void> };
/** `unread` means that the view is too large for the snapshot, or that the snapshot had no time left. */
type Found = Rows | Patch | 'empty' | 'unreadable' | 'unread' | 'busy' | 'abandoned';

/** What the attempts of one synchronization have learned about a view that it must copy. */
interface Need {
  view: SchemaObject;
  found: Found;
  missCount: number;
  sinceMs: number;
  earlier?: { readonly rows: Rows; readonly signature: string; readonly scan: ChangeScan } | undefined;
}

export function isView({ kind }: SchemaObject): boolean {
  return kind === 'MATERIALIZED VIEW';
}

export async function readViewStorages(source: Client, views: readonly SchemaObject[]): Promise<Activity> {
  if (views.length === 0) return {};
  const text = 'SELECT json_object_agg(oid, relfilenode::text) AS storages FROM pg_class WHERE oid = ANY ($1)';
  const [row] = await ask<{ storages: Activity | null }>(source, { text, values: [views.map(({ oid }) => oid)] });
  return row!.storages ?? {};
}

export class ViewCopies {
  /** The storage of each view at the snapshot. */
  storages: Activity = {};
  /** Explains a pause while it lasts. */
  obstacle: string | undefined;
  readonly #parts: Parts;
  readonly #isUrgent: () => boolean;
  readonly #needs = new Map<string, Need>();
  /** The views that were refreshed concurrently during a copy, and until when they are read from the snapshot. */
  readonly #restless = new Map<string, number>();
  readonly #remembered = new KeylessTables();
  #schema = new Map<string, SchemaObject>();
  /** The views whose reads count against the budget, and the time that this synchronization has spent on them. */
  readonly #costly = new Set<string>();
  #readMs = 0;
  #nextReadAtMs = 0;

  /** While `isUrgent` returns true, large views are read without pauses. */
  constructor(parts: Parts, isUrgent: () => boolean) {
    [this.#parts, this.#isUrgent] = [parts, isUrgent];
  }

  /** Discards the rows that a concurrent refresh has outdated. See `PendingChanges.advance`. */
  async advance(barrier?: Lsn): Promise<void> {
    let end: Lsn | undefined;
    for (const [key, need] of this.#needs) {
      if (need.earlier === undefined) continue;
      if ((await need.earlier.scan.until((end ??= await scanEnd(this.#parts, barrier))).next()).done) continue;
      need.earlier = undefined;
      this.#restless.set(key, Infinity);
    }
  }

  /**
   * A plain refresh destroys the rows that older snapshots need. This therefore reads the small views that earlier
   * attempts have missed, and keeps their locks while `begin` takes the snapshot.
   */
  async around<T>(begin: () => Promise<T>): Promise<T> {
    const missed = [...this.#needs.values()].filter((need) => need.found === 'busy' && !this.#isHopeless(need));
    if (missed.length === 0) return begin();
    const { snapshots } = this.#parts;
    return snapshots.holding(async (client) => {
      const read = async (): Promise<void> => {
        for (const [i, need] of missed.entries())
          await this.#readIfSmall(await snapshots.lockView(client, need.view, i === 0), need);
      };
      await read().catch(reasonOf);
      return begin();
    });
  }

  /** Returns false if it has ended the snapshot to stage views or to pause. The synchronization then begins again. */
  async read(snapshot: SourceSnapshot, needs: ViewNeeds): Promise<boolean> {
    await this.advance(snapshot.barrier);
    const open = await this.#findNeeds(snapshot.client, needs);
    const costly = open.find(({ view }) => this.#costly.has(view.key) && isCurrent(view));
    if (costly !== undefined && this.#mustPause) {
      snapshot[Symbol.dispose]();
      await this.#pause(costly.view);
      return false;
    }
    const deadlineMs = performance.now() + SNAPSHOT_MS_MAX;
    const restless = open.filter(({ view }) => Date.now() < (this.#restless.get(view.key) ?? 0));
    const calm = open.filter((need) => !restless.includes(need));
    const attempt = async (need: Need, read: (source: RowSnapshot) => Promise<Found>): Promise<void> => {
      need.found = await read(new RowSnapshot(snapshot)).catch(reasonOf);
      if (isMissing(need)) need.missCount++;
      await snapshot.unlock();
    };
    for (const need of calm.sort((a, b) => b.missCount - a.missCount))
      await attempt(need, async (source) =>
        performance.now() > deadlineMs ? 'unread' : this.#readIfSmall(source, need),
      );
    if (!calm.some(isMissing))
      for (const need of restless) await attempt(need, (source) => this.#readRestless(source, need.view));
    if (!open.some(isMissing)) {
      for (const need of this.#needs.values())
        if (need.found !== 'abandoned') [need.missCount, need.sinceMs] = [0, Date.now()];
      return true;
    }
    snapshot[Symbol.dispose]();
    for (const need of calm) if (need.found === 'unread') await this.#stage(need);
    const busy = open.find(({ found, missCount }) => found === 'busy' && missCount > 1);
    if (busy === undefined) return false;
    throw new SourceBusy(`materialized view ${nameOf(busy.view)} is locked or changing in the source`);
  }

  /** Call this before the branch advances, because the scans cannot continue afterwards. */
  endScans(): void {
    for (const need of this.#needs.values()) need.earlier = undefined;
  }

  /** Writes the view to which a new index belongs, because its previous rows can violate that index. */
  async writeBefore(index: SchemaObject): Promise<void> {
    for (const key of index.needs) {
      const [view, found] = [this.#parts.state.get(key), this.#needs.get(key)?.found];
      if (view?.copy === undefined || typeof found !== 'object') continue;
      await this.#writeRows(view, found);
      this.#needs.delete(key);
    }
  }

  /** Returns a note on each view that may not have the snapshot's rows. */
  async write({ visibility, barrier }: Moment): Promise<string[]> {
    const [{ state, target }, notes] = [this.#parts, [] as string[]];
    for (const [key, { found }] of this.#needs) {
      const view = state.get(key)!;
      if (view.failure !== undefined) continue;
      const [outdated, what] = [found === 'abandoned' && { outdatedAtMs: Date.now() }, describeObject(view)];
      if (typeof found === 'object') {
        await this.#writeRows(view, found);
      } else if (outdated && view.copy !== undefined) {
        state.set({ ...view, copy: { ...outdated, ...view.copy } });
      } else {
        const data = found === 'empty' ? 'NO DATA' : 'DATA';
        const error = await target.attempt(`SET LOCAL row_security = on;
          REFRESH MATERIALIZED VIEW ${nameOf(view)} WITH ${data}; SET LOCAL row_security = off`);
        // Without its `storage`, an unreadable view is tried again by each synchronization, as after a GRANT.
        const storage = found === 'unreadable' ? '' : this.storages[view.oid]!;
        if (error === undefined) state.set({ ...view, copy: { visibility, barrier, storage, ...outdated } });
        else notes.push(`could not refresh ${what}: ${error.message}`);
      }
      if (outdated) notes.push(`${what} is from another moment than the tables, because the source kept locking it`);
      if (found === 'unreadable')
        notes.push(`the source's role cannot read ${what}, so Strata refreshes it, and its rows can differ`);
    }
    return notes;
  }

  /** Ends a synchronization that has committed. */
  finish(): void {
    const nowMs = Date.now();
    this.#nextReadAtMs = nextReadAtMs(this.#nextReadAtMs, this.#readMs, nowMs);
    for (const [key, untilMs] of this.#restless) {
      if (untilMs === Infinity) this.#restless.set(key, Math.max(nowMs, this.#nextReadAtMs) + RESTLESS_MS);
      else if (untilMs < nowMs) this.#restless.delete(key);
    }
    for (const key of this.#costly) if (!this.#schema.has(key)) this.#costly.delete(key);
    this.#readMs = 0;
    this.#needs.clear();
  }

  get #mustPause(): boolean {
    return Date.now() < this.#nextReadAtMs && !this.#isUrgent();
  }

  async #pause(view: SchemaObject): Promise<void> {
    this.obstacle = `pausing before the next copy of ${describeObject(view)}, to limit the load on the source`;
    while (this.#mustPause) await sleep(POLL_MS, undefined, { signal: this.#parts.sessions.signal });
    this.obstacle = undefined;
    this.#needs.clear(); // The pause must not count as waiting for a lock.
  }

  #charge(view: SchemaObject, startedAtMs: number): void {
    if (!isCurrent(view)) return;
    this.#readMs += performance.now() - startedAtMs;
    this.#costly.add(view.key);
  }

  /** Finds the views that the plan does not keep, or that the source has refreshed. Returns those yet to be read. */
  async #findNeeds(snapshot: Client, { wanted, kept, populated, refreshed }: ViewNeeds): Promise<Need[]> {
    const [{ state, staging }, views, known] = [this.#parts, wanted.filter(isView), new Map(this.#needs)];
    this.#schema = new Map(wanted.map((object) => [object.key, object]));
    this.storages = await readViewStorages(snapshot, views);
    this.#needs.clear();
    for (const view of views) {
      const [copy, storage] = [kept.has(view.key) ? state.get(view.key)!.copy : undefined, this.storages[view.oid]!];
      if (copy?.storage === storage && copy.outdatedAtMs === undefined && !refreshed.has(view.oid)) continue;
      const need: Need = known.get(view.key) ?? { view, found: 'unread', missCount: 0, sinceMs: Date.now() };
      const { rows, signature } = need.earlier ?? {};
      need.view = copy === undefined ? view : { ...view, copy };
      if (!populated.includes(view.oid)) need.found = 'empty';
      else if (rows?.copy.storage === storage && signature === staging.signatureOf(view, this.#schema))
        need.found = rows;
      else if (need.found !== 'unreadable') need.found = this.#isHopeless(need) ? 'abandoned' : 'unread';
      if (need.found !== rows) need.earlier = undefined;
      this.#needs.set(view.key, need);
    }
    return [...this.#needs.values()].filter(isMissing);
  }

  #isHopeless({ view, missCount, sinceMs }: Need): boolean {
    if (view.copy?.outdatedAtMs !== undefined) return missCount >= OUTDATED_MISSES_MAX;
    return missCount >= MISSES_MAX && Date.now() - sinceMs >= PATIENCE_MS;
  }

  async #readIfSmall(source: RowSnapshot, need: Need): Promise<Found> {
    const open = await source.open(need.view);
    return isSmall(open) ? this.#keep(need, await this.#parts.staging.readView(source, need.view, open)) : 'unread';
  }

  /** The stream does not say which rows a concurrent refresh deletes, so this treats the view as a keyless table. */
  async #readRestless(source: RowSnapshot, view: SchemaObject): Promise<Found> {
    this.#restless.delete(view.key);
    const [open, startedAtMs] = [await source.open(view), performance.now()];
    const write = await this.#remembered.read(source, view, open, await columnsOf(source.client, view));
    const found = write ? { copy: open.copy, write } : await this.#parts.staging.readView(source, view, open);
    this.#charge(view, startedAtMs);
    this.#restless.set(view.key, Infinity);
    return found;
  }

  async #stage(need: Need): Promise<void> {
    const startedAtMs = performance.now();
    const found = await this.#parts.staging.stageView(need.view, this.#schema).catch(reasonOf);
    this.#charge(need.view, startedAtMs);
    if (found === undefined) this.#restless.set(need.view.key, Infinity);
    else need.found = typeof found === 'object' ? this.#keep(need, found) : found;
  }

  #keep(need: Need, rows: Rows): Rows {
    const scan = new ChangeScan(this.#parts, [{ ...need.view, copy: rows.copy }]);
    need.earlier = { rows, scan, signature: this.#parts.staging.signatureOf(need.view, this.#schema) };
    return rows;
  }

  async #writeRows(view: SchemaObject, found: Rows | Patch): Promise<void> {
    const { state, target, written } = this.#parts;
    const loader = new RowLoader(this.#parts, view, await columnsOf(target.client, view));
    if ('write' in found) await asTable(target, nameOf(view), () => found.write(this.#parts));
    else if (view.copy?.storage === found.copy.storage)
      await asTable(target, nameOf(view), () => loader.replace(found));
    // Applications can rely on the order of the rows after a plain refresh.
    else await loader.replaceView(found);
    await written.restore();
    state.set({ ...view, copy: found.copy });
  }
}

/** False for a new view, and for an outdated one, whose copies the schedule already limits. */
function isCurrent({ copy }: SchemaObject): boolean {
  return copy !== undefined && copy.outdatedAtMs === undefined;
}

function isMissing({ found }: Need): boolean {
  return found === 'unread' || found === 'busy';
}

async function columnsOf(client: Client, view: SchemaObject): Promise<Projection> {
  const { json } = relations(columns(COLUMN.name).all, { where: 'c.oid = $1::regclass' });
  const [found] = await ask<{ value: string[] }>(client, { text: json, values: [nameOf(view)] });
  return { list: found!.value.map((name) => quoteName(name)).join(), format: 'text' };
}

function reasonOf(error: unknown): 'busy' | 'unreadable' {
  if (error instanceof SourceBusy) return 'busy';
  if (error instanceof SourceError && error.sqlState === INSUFFICIENT_PRIVILEGE) return 'unreadable';
  throw error;
}
