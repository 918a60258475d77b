/**
 * The slots that no follow reads, and that a server may still have. Such a slot fills that server's disk.
 *
 * Invariants:
 * - A row is inserted in the transaction in which its follow gives up the slot or the server.
 * - A row is deleted only when the slot is known to be gone, or when an admin says so.
 * - Strata drops neither a slot that a follow reads, nor one of the platform from whose backup it was restored.
 */
import { randomUUID } from 'node:crypto';
import type { Client } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import type { Leftover } from '../../api/v2/follow/follows.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { within } from '../../base/time-limit.ts';
import { removalSql } from '../../follow/source/removal-sql.ts';
import type { ServerIdentity } from '../../follow/source/source-objects.ts';
import type { ControlContext } from '../core/context.ts';
import { newLeftoverSlot } from '../metadata/follows.ts';
import type { FollowRow, LeftoverSlotRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { type FollowedSource, type FollowRecords, slotServerOf } from './follow-records.ts';
import { prepareDrop } from './slot-ownership.ts';
import { loadSourceCode } from './source-code.ts';

const ATTEMPT_TIMEOUT_MS = 20_000;
const RETRY_MS_MIN = 2_000;
const RETRY_MS_MAX = 300_000;
/** After this time, Strata erases the credentials, and only reports the slot. */
const ATTEMPTS_END_MS = 7 * 86_400_000;
const CAUSES: Readonly<Record<LeftoverSlotRow['cause'], string>> = {
  stop: 'following has stopped, but the source may keep WAL for its slot',
  move: 'the source has failed over or moved, and the previous server may keep WAL for its slot',
  failover: 'the source has failed over, and the previous server may keep WAL for its slot',
  restore: "this platform was restored from a backup, and never drops the original platform's slot",
};

export class LeftoverSlots {
  readonly #context: ControlContext;
  readonly #records: FollowRecords;
  /** The attempts in progress, and the times of the next ones, by the ID of the row. */
  readonly #attempts = new Map<string, Promise<void>>();
  readonly #retryAtMs = new Map<string, number>();
  #isClosed = false;

  constructor(context: ControlContext, records: FollowRecords) {
    this.#context = context;
    this.#records = records;
  }

  all(): LeftoverSlotRow[] {
    return this.#context.metadata.all(db.selectFrom('leftover_slots').selectAll().orderBy('created_at'));
  }

  ofProject(projectId: string): LeftoverSlotRow[] {
    return this.all().filter((row) => row.project_id === projectId);
  }

  ofSlot(name: string): LeftoverSlotRow[] {
    return this.all().filter((row) => row.slot_name === name);
  }

  /** Records the slot on the follow's present server. In the same transaction, `change` makes the follow give it up. */
  takeOver(followId: string, cause: LeftoverSlotRow['cause'], change: () => void): LeftoverSlotRow {
    const { metadata, now } = this.#context;
    const row = newLeftoverSlot(this.#records.find(followId)!, cause, now());
    metadata.transaction(() => {
      metadata.insert('leftover_slots', row);
      change();
    });
    return row;
  }

  /** Gives new credentials to the project's slots at that address, and to the follow's own if the server has it. */
  useSource(follow: FollowRow, source: FollowedSource, hasSlot: boolean): void {
    const address = (label: string): string => label.slice(label.lastIndexOf('@'));
    for (const { id, slot_name: name, cause, source_label: label } of this.ofProject(follow.project_id)) {
      const isFound = hasSlot && name === follow.id && (cause === 'stop' || cause === 'restore');
      if (!isFound && address(label) !== address(source.label)) continue;
      // In a restored platform, this could be the server from which the original platform reads.
      if (cause !== 'restore' && this.#records.find(name)?.stop_reason === 'restored') continue;
      this.#context.metadata.update('leftover_slots', id, this.#records.sourceColumns(name, source));
      this.#retryAtMs.delete(id);
    }
  }

  /** Deletes the records of a slot, without connecting to any server. Returns them. */
  forget(name: string): Leftover[] {
    const rows = this.ofSlot(name);
    if (rows.length === 0) {
      throw new StrataError('not-found', `no slot ${name} is left in a source: "strata doctor" lists those that are`);
    }
    for (const { id } of rows) this.#delete(id);
    return rows.map(describeLeftover);
  }

  /** Starts the attempts that are due, except for the slots in `paused`. */
  retry(paused: ReadonlySet<string>): void {
    for (const row of this.all()) {
      const isDue = this.#context.now() >= (this.#retryAtMs.get(row.id) ?? 0);
      if (isDue && row.sealed_source !== null && !paused.has(row.slot_name)) void this.attempt(row);
    }
  }

  /** Tries to remove the slot, and records the result. It ends `session`, and never rejects. */
  attempt(row: LeftoverSlotRow, session?: Client): Promise<void> {
    const attempt =
      this.#attempts.get(row.id) ??
      this.#attempt(row, session)
        .catch((error: unknown) => this.#context.log.error({ err: error }, 'could not record the state of a slot'))
        .finally(() => this.#attempts.delete(row.id));
    this.#attempts.set(row.id, attempt);
    return attempt.finally(() => void session?.end().catch(() => {}));
  }

  /** Waits for the attempts in progress for a slot. */
  async whenIdle(name: string): Promise<void> {
    await Promise.all(this.ofSlot(name).flatMap(({ id }) => this.#attempts.get(id) ?? []));
  }

  close(): void {
    this.#isClosed = true;
  }

  async #attempt(row: LeftoverSlotRow, session: Client | undefined): Promise<void> {
    const { metadata, now, log } = this.#context;
    const reason = await within(ATTEMPT_TIMEOUT_MS, this.#remove(row, session)).then(
      () => undefined,
      (error: unknown) => toStrataError(error).message,
    );
    if (this.#isClosed) return;
    if (reason === undefined) return this.#delete(row.id);
    const ageMs = now() - row.created_at;
    this.#retryAtMs.set(row.id, now() + Math.min(Math.max(ageMs / 4, RETRY_MS_MIN), RETRY_MS_MAX));
    if (row.reason === null) log.warn(describeLeftover({ ...row, reason }), 'a slot may be left in a source');
    if (row.reason !== reason) metadata.update('leftover_slots', row.id, { reason });
    if (ageMs > ATTEMPTS_END_MS) metadata.update('leftover_slots', row.id, { sealed_source: null });
  }

  async #remove(row: LeftoverSlotRow, session: Client | undefined): Promise<void> {
    const { slot_name: name, cause } = row;
    const { removeSlot, inspectSlots } = await loadSourceCode();
    const place = { name, source: this.#records.sourceOf({ ...row, id: name }), holder: slotServerOf(row) };
    if (cause !== 'restore') {
      const check = await prepareDrop(this.#context, name);
      return removeSlot({ ...place, cause, session, check, current: await this.#currentServer(row) });
    }
    const slots = await inspectSlots(place);
    const slot = slots.find((each) => each.name === name);
    if (slot?.isActive) throw new StrataError('conflict', 'the original platform still reads it');
    if (slot !== undefined) throw new StrataError('conflict', 'nothing reads it, and the source keeps WAL for it');
    // The original platform may have made a new copy after the backup, whose slot has another name.
    for (const other of slots) if (!other.isActive) this.#addUnknown(row, other.name, place.source);
  }

  #addUnknown(like: LeftoverSlotRow, name: string, connection: SourceConnection): void {
    if (this.#isClosed || this.#records.find(name) !== undefined || this.ofSlot(name).length > 0) return;
    const source = this.#records.sourceColumns(name, { connection, label: like.source_label });
    this.#context.metadata.insert('leftover_slots', { ...like, ...source, id: randomUUID(), slot_name: name });
  }

  /** Returns the server from which the slot's follow reads, unless it has stopped. Throws if that is uncertain. */
  async #currentServer({ slot_name: name, cause, reason }: LeftoverSlotRow): Promise<ServerIdentity | undefined> {
    const { withSource, identifyServer, listSlots } = await loadSourceCode();
    const follow = this.#records.find(name);
    if (follow?.stopped_at !== null) return undefined;
    return withSource(this.#records.sourceOf(follow), async (client) => {
      const isJustChosen = cause === 'move' && reason === null;
      const isRead = (await listSlots(client)).some((slot) => slot.name === name && slot.isActive);
      if (isRead || isJustChosen) return identifyServer(client);
      throw new StrataError('unavailable', 'following has not resumed yet');
    });
  }

  #delete(id: string): void {
    this.#context.metadata.run(db.deleteFrom('leftover_slots').where('id', '=', id), id);
    this.#retryAtMs.delete(id);
  }
}

export function describeLeftover({ source_label: source, slot_name: name, cause, reason }: LeftoverSlotRow): Leftover {
  return { source, reason: `${CAUSES[cause]}${reason === null ? '' : ` (${reason})`}`, sql: [removalSql(name)] };
}

/** Tells the user how to remove the slot, and then its record. */
export function leftoverAdvice({ slot_name: name, cause, sealed_source: sealed }: LeftoverSlotRow): string {
  const tries = sealed === null ? 'Strata no longer checks it' : 'Strata keeps checking for 7 days';
  const forget = `if the slot or its server is gone, run "strata follow forget ${name}"`;
  const when = cause === 'restore' ? 'if the original platform is gone' : 'to drop it yourself';
  return `${tries}; ${forget}; ${when}, run on that server: ${removalSql(name)}`;
}
