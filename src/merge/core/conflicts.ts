/** Collects the conflicts of a merge and looks up their resolutions. */
import { createHash } from 'node:crypto';
import { abbreviated, SHOWN_LENGTH_MAX, SHOWN_LENGTH_MIN, ShownValues } from '../../api/merge/long-values.ts';
import {
  LISTED_CONFLICTS_MAX,
  type MergeConflict,
  type MergeSide,
  type ResolvedConflict,
  type Resolution,
} from '../../api/row-comparison.ts';
import { tunable } from '../../base/process/tunable.ts';
import type { ConflictMessage } from './conflict-messages.ts';
import { SetDigest } from './set-digest.ts';

export type FoundConflict = Omit<MergeConflict, 'id' | 'sides'> & Partial<ConflictMessage>;
/** A more precise description of a conflict. Applying it does not change the conflict's ID. */
export type Explanation = Pick<MergeConflict, 'kind' | 'message' | 'base' | 'theirs'>;
/** A sign that the merged data may be wrong. */
export interface Doubt extends Pick<MergeConflict, 'schema' | 'table' | 'column'> {
  /** What may be wrong. It is part of the conflict's ID, so it must have no value that clients change. */
  readonly problem: string;
  /** How to get a correct result. */
  readonly advice: string;
}
export const BOTH_SIDES: readonly MergeSide[] = ['ours', 'theirs'];

/**
 * Advice to the user for merge conflicts that come from a Postgres error, and that cannot be resolved by choosing a
 * side.
 */
const CHANGE_ROWS = 'update or delete the rows that cause this in their branch, then merge again';
const CHANGE_SCHEMA =
  'make this change manually in the target branch, or revert it in the source branch, then merge again';

/** A merge stops reading rows once its conflicts reach this number or size, so that its memory is bounded. */
const CONFLICTS_MAX = tunable('MERGE_CONFLICT_COUNT', 100_000);
const CHARACTERS_MAX = 64 * 1024 * 1024;
const VERSIONS = ['base', 'ours', 'theirs'] as const;

export class Conflicts {
  readonly all: MergeConflict[] = [];
  /** Notes for the user that do not block the merge. */
  readonly notes: string[] = [];
  /** The IDs of the stored resolutions that matched a conflict (`MergeOutcome.settledIds`). */
  readonly settledIds = new Set<string>();
  /** The latest conflicts that were resolved against the target, by ID. The earlier ones are in `#digest`. */
  readonly #overwritten = new Map<string, Resolution>();
  readonly #doubts: Doubt[] = [];
  readonly #digest = new SetDigest();
  readonly #resolved = new Map<string, ResolvedConflict>();
  readonly #resolutions: ReadonlyMap<string, Resolution>;
  readonly #prefer: 'ours' | 'theirs' | undefined;

  readonly #scope: readonly string[];
  readonly #room = new ShownValues();
  #characters = 0;

  /**
   * `database` names the database being merged. It is given if the branch has several, so that conflicts in different
   * databases get different IDs. `revertName` does the same for different reverts.
   */
  constructor(
    resolutions: ReadonlyMap<string, Resolution>,
    prefer: 'ours' | 'theirs' | undefined,
    database: string | undefined,
    revertName?: string,
  ) {
    this.#resolutions = resolutions;
    this.#prefer = prefer;
    this.#scope = [database, revertName].filter((each) => each !== undefined);
  }

  /** True if the merge must not look for more conflicts in rows. */
  get isFull(): boolean {
    return this.all.length >= CONFLICTS_MAX || this.#characters >= CHARACTERS_MAX;
  }

  /**
   * Adds a conflict and returns its index in `all`. `sides` lists the sides, ours or theirs, that the user can choose
   * to resolve it.
   */
  add(conflict: FoundConflict, sides: readonly MergeSide[] = []): number {
    const { idText, ...shown } = conflict;
    if (sides.length === 0 && idText === undefined && shown.message !== undefined)
      shown.message += `; ${shown.kind === 'schema' ? CHANGE_SCHEMA : CHANGE_ROWS}`;
    const [added, wasFull] = [this.#abbreviated({ id: this.idOf(conflict), sides, ...shown }), this.isFull];
    const count = this.all.push(added);
    for (const version of VERSIONS) this.#characters += added[version]?.length ?? 0;
    if (this.isFull && !wasFull)
      this.notes.push(`the search stopped after ${count} conflicts: resolve them to see whether there are more`);
    return count - 1;
  }

  /** Like `add()`, but ignores a conflict that has already been added. */
  addOnce(conflict: FoundConflict, sides: readonly MergeSide[] = []): void {
    const id = this.idOf(conflict);
    if (!this.all.some((each) => each.id === id)) this.add(conflict, sides);
  }

  /** Records a doubt. The merge continues until `raiseDoubts()`, so that it reports all of them at once. */
  doubt(doubt: Doubt): void {
    this.#doubts.push(doubt);
  }

  /** Makes each doubt a conflict, unless the user has accepted this very one. Preferring a side accepts none. */
  raiseDoubts(): void {
    for (const { problem, advice, ...subject } of this.#doubts.splice(0)) {
      const conflict = { kind: 'unproven', ...subject, message: `${problem}: ${advice}`, idText: problem } as const;
      if (!this.isResolvedIndividually(conflict) || this.sideOf(conflict) !== 'theirs')
        this.addOnce(conflict, ['theirs']);
    }
  }

  explain(index: number, explanation: Explanation | undefined): void {
    this.all[index] = this.#abbreviated({ ...this.all[index]!, ...explanation });
  }

  resolutionOf(conflict: FoundConflict): Resolution | undefined {
    const id = this.idOf(conflict);
    if (this.#resolutions.has(id)) this.settledIds.add(id);
    const resolution = this.#resolutions.get(id) ?? (this.#prefer && { take: this.#prefer });
    if (resolution !== undefined && !('take' in resolution && resolution.take === 'ours')) {
      if (this.#overwritten.size >= CONFLICTS_MAX) this.#digestOverwritten();
      this.#overwritten.set(id, resolution);
    }
    if (resolution !== undefined && this.#resolved.size < LISTED_CONFLICTS_MAX) {
      const { idText: _, ...shown } = conflict;
      this.#resolved.set(id, this.#abbreviated({ id, ...shown, resolution, isPreferred: !this.#resolutions.has(id) }));
    }
    return resolution;
  }

  /**
   * Returns the resolved conflicts (`MergeOutcome.resolved`). Omits a conflict whose resolution chose a side that the
   * merge cannot apply, because that conflict stays open.
   */
  resolved(): ResolvedConflict[] {
    const open = new Set(this.all.map(({ id }) => id));
    return [...this.#resolved.values()].filter(({ id }) => !open.has(id));
  }

  /** Returns `MergeOutcome.overwritten`. */
  overwritten(): string {
    this.#digestOverwritten();
    return this.#digest.text();
  }

  /** Abbreviates the long values of a conflict in rows. Its ID covers the whole values. */
  #abbreviated<T extends Omit<MergeConflict, 'sides'>>(conflict: T): T {
    if (conflict.kind === 'schema') return conflict;
    const { length } = this.#room;
    const shown: { -readonly [Field in (typeof VERSIONS)[number] | 'message']?: string | null } = {};
    for (const version of VERSIONS) {
      const text = conflict[version];
      if (text == null || text.length <= SHOWN_LENGTH_MIN) continue;
      const isRow = conflict.column === undefined && text.startsWith('{');
      shown[version] = isRow ? abbreviatedRow(text, length) : abbreviated(text, length);
      this.#room.count(shown[version]);
    }
    if (conflict.message !== undefined) shown.message = abbreviated(conflict.message, SHOWN_LENGTH_MAX);
    return { ...conflict, ...shown };
  }

  #digestOverwritten(): void {
    for (const entry of this.#overwritten) this.#digest.add(entry);
    this.#overwritten.clear();
  }

  /** Returns the chosen side, for a conflict that can be resolved only by taking one of the two sides. */
  sideOf(conflict: FoundConflict): MergeSide | undefined {
    const resolution = this.resolutionOf(conflict);
    return resolution !== undefined && 'take' in resolution ? resolution.take : undefined;
  }

  /** Returns true if the user resolved this specific conflict, rather than preferring a side in general. */
  isResolvedIndividually(conflict: FoundConflict): boolean {
    return this.#resolutions.has(this.idOf(conflict));
  }

  /**
   * Hashes all details of a conflict into its ID. If a value changes later, the ID changes too, so a stale resolution
   * no longer applies.
   */
  idOf({ kind, schema, table, key, column, base, ours, theirs, message, idText = message }: FoundConflict): string {
    const known = JSON.stringify([kind, schema, table, key, column, base, ours, theirs, idText, ...this.#scope]);
    return createHash('sha256').update(known).digest('hex').slice(0, 10);
  }
}

/** Abbreviates the strings of a row in JSON. Numbers keep their digits. */
function abbreviatedRow(json: string, length: number): string {
  if (json.length <= length) return json;
  const { rawJSON } = JSON as unknown as { rawJSON: (text: string) => unknown };
  const shorten = (_key: string, value: unknown, context?: { source: string }): unknown =>
    typeof value === 'number'
      ? rawJSON(context!.source)
      : typeof value === 'string'
        ? abbreviated(value, length)
        : value;
  try {
    return JSON.stringify(JSON.parse(json, shorten));
  } catch {
    return abbreviated(json, length);
  }
}
