/**
 * Polls a follow's slot in the source, and records which server has it. It is independent of the engine, because the
 * slot retains the most WAL while the engine is failing.
 *
 * The session stays open until the slot is given up, so that the slot can be dropped even if the password has changed.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { within } from '../../base/time-limit.ts';
import type { ServerIdentity, SlotState } from '../../follow/source/source-objects.ts';
import type { ControlContext } from '../core/context.ts';
import { Settings } from '../metadata/settings.ts';
import { type FollowRecords, slotServerOf } from './follow-records.ts';
import type { LeftoverSlots } from './leftover-slots.ts';
import { SessionHistory } from './session-history.ts';
import { type SlotView, TAKEN_OVER } from './slot-ownership.ts';
import { loadSourceCode } from './source-code.ts';

const POLL_MS = 2_000;
const RETRY_MS_MAX = 15_000;
const TIMEOUT_MS = 10_000;

export class SlotWatch implements SlotView {
  /** The state of the slot when it was last read. */
  slot: SlotState | undefined;
  /** False if the last attempt to read the slot has failed. */
  isCurrent = false;
  /** For how long the polls have found the slot without a reader. */
  unusedMs = 0;
  /** The `performance.now` time at which the source last had no marker of a later owner. */
  ownedAtMs = -Infinity;
  isTakenOver = false;
  readonly sessions = new SessionHistory();
  /** Called while the engine must not run: it would be a synchronous standby, or read another platform's slot. */
  onObstacle: (problem: string) => void = () => {};
  readonly #context: ControlContext;
  /** The sessions that could not place the marker. A failure is not repeated, because the source logs each. */
  readonly #unmarked = new WeakSet<Client>();
  readonly #id: string;
  readonly #records: FollowRecords;
  readonly #leftovers: LeftoverSlots;
  #polling = new AbortController();
  #session: Client | undefined;

  constructor(context: ControlContext, id: string, records: FollowRecords, leftovers: LeftoverSlots) {
    this.#context = context;
    this.#id = id;
    this.#records = records;
    this.#leftovers = leftovers;
    void this.#poll(this.#polling.signal);
  }

  /** Stops polling. The caller must end the session that this returns. */
  detach(): Client | undefined {
    const session = this.#session;
    this.#polling.abort();
    [this.#session, this.isCurrent] = [undefined, false];
    return session;
  }

  close(): void {
    end(this.detach());
  }

  /** Records that the engine has reached another server, unless that server is already known. */
  async noteFailover(): Promise<void> {
    const { withSource, identifyServer } = await loadSourceCode();
    const server = await withSource(this.#records.sourceOf(this.#records.find(this.#id)!), identifyServer);
    const isKnown = server.instance === slotServerOf(this.#records.find(this.#id)!)?.instance;
    if (isKnown || this.#polling.signal.aborted) return;
    this.#leftovers.takeOver(this.#id, 'failover', () => this.#store(server));
    this.close();
    this.#polling = new AbortController();
    void this.#poll(this.#polling.signal);
  }

  async #poll(signal: AbortSignal): Promise<void> {
    for (let delayMs = POLL_MS; !signal.aborted; await sleep(delayMs, undefined, { signal }).catch(() => {})) {
      try {
        const session = this.#session ?? (await this.#connect());
        if (signal.aborted) return end(session);
        this.#session = session;
        await within(TIMEOUT_MS, this.#read(session, signal));
        delayMs = POLL_MS;
      } catch {
        if (signal.aborted) return;
        // Do not report this error, because the engine itself reports why the source is unreachable.
        end(this.#session);
        this.unusedMs = 0;
        [this.#session, this.isCurrent, delayMs] = [undefined, false, Math.min(1.5 * delayMs, RETRY_MS_MAX)];
      }
    }
  }

  async #connect(): Promise<Client> {
    const { connectToSource } = await loadSourceCode();
    const row = this.#records.find(this.#id)!;
    const source = this.#records.sourceOf(row);
    if (row.method === 'logical') return connectToSource(source);
    // A session keeps its database from being a template, and a physical slot belongs to no database.
    return connectToSource({ ...source, dbname: 'postgres' }).catch(() => connectToSource(source));
  }

  async #read(session: Client, signal: AbortSignal): Promise<void> {
    const { readSlot, identifyServer, isOtherServer, findSynchronousProblem, readSessionState } =
      await loadSourceCode();
    const slot = await readSlot(session, this.#id);
    const { ownership } = this.#context;
    if (ownership !== undefined) await this.#checkOwner(session, ownership.epoch, slot !== undefined);
    const before = slotServerOf(this.#records.find(this.#id)!);
    // Within a session, only a promotion changes the server's identity.
    const isSettled = this.isCurrent && this.slot !== undefined && before?.isStandby === false;
    const server = isSettled ? before : await identifyServer(session);
    signal.throwIfAborted();
    const row = this.#records.find(this.#id)!;
    if (row.method === 'logical' && server.isStandby) throw new Error('a standby has at most a copy of the slot');
    [this.slot, this.isCurrent] = [slot, true];
    this.unusedMs = slot?.isActive === false ? this.unusedMs + POLL_MS : 0;
    if ((before === undefined || slot !== undefined) && JSON.stringify(server) !== row.slot_server) {
      // After its first copy, the physical engine reports a failover before it creates the slot on another server.
      const mayHaveMoved = row.method === 'logical' || row.copied_at === null;
      if (before === undefined || !mayHaveMoved || !isOtherServer(before, server)) this.#store(server);
      else this.#leftovers.takeOver(this.#id, 'failover', () => this.#store(server));
    }
    // The physical engine has only replication connections, on which it cannot read settings while it streams.
    const problem = row.method === 'physical' ? await findSynchronousProblem(session) : undefined;
    if (problem !== undefined) this.onObstacle(problem);
    // A cutover reports a failure of this query.
    const state = row.stopped_at === null && (await readSessionState(session, row.method).catch(() => undefined));
    if (state) this.sessions.observe(state);
  }

  async #checkOwner(session: Client, epoch: number, hasSlot: boolean): Promise<void> {
    const { markOwner, readOwner } = await loadSourceCode();
    // A slot that an earlier platform has had needs a marker (follow/source/owner-marker.ts).
    const isInherited = new Settings(this.#context.metadata).get('inherited-slots')?.split(',').includes(this.#id);
    // The recovery may not have reached the source, a marker does not survive a failover, and Patroni can drop it.
    if (isInherited && hasSlot && !this.#unmarked.has(session)) {
      await markOwner(session, this.#id, epoch).catch(() => this.#unmarked.add(session));
    }
    const atMs = performance.now();
    this.isTakenOver = (await readOwner(session, this.#id)) > epoch;
    if (this.isTakenOver) this.onObstacle(TAKEN_OVER);
    else this.ownedAtMs = atMs;
  }

  #store(server: ServerIdentity): void {
    this.#records.update(this.#id, { slot_server: JSON.stringify(server) });
  }
}

function end(session: Client | undefined): void {
  session?.end().catch(() => {});
}
