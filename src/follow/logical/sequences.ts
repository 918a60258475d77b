/**
 * Keeps the target's sequences at the source's values. Logical decoding omits sequences, so they are read from the
 * source after each batch of rows has arrived. Each sequence is then past every value that it gave those rows, whether
 * or not a column owns it.
 */
import type { Sequence } from '../../pg-tools/schema/catalog.ts';
import {
  isSameState,
  type SequenceState,
  setSequenceStates,
  statesQuery,
} from '../../postgres/catalog/sequence-states.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { arrayLiteral } from '../../postgres/sql-text.ts';
import { MUST_CONTINUE } from '../source/sequence-use.ts';
import type { FollowedSequence } from './branch-state.ts';
import { PreparedStatements } from './source/prepared.ts';
import type { Probe } from './source/probe.ts';
import type { TargetSession } from './target/session.ts';

/** Values by the sequence's quoted name. */
export type SequenceValues = ReadonlyMap<string, SequenceState>;
/** A statement has the same `name` each time that the same sequences are read. */
type Query = <Row>(name: string, sql: string) => Promise<Row[]>;

/** A transaction keeps a lock on each sequence that it uses, and Postgres has room for a few thousand locks. */
export const SEQUENCES_AT_ONCE = 250;
/**
 * How often to reread a sequence that has never been called. Such sequences take longer to read, and change only by
 * `setval(…, false)` or a restart.
 */
const UNCALLED_INTERVAL_MS = 1_000;
/** With many sequences, each one adds this much to the intervals, which limits the load on the source. */
const UNCALLED_MS_PER_SEQUENCE = 4;
export const BATCH_MS_PER_SEQUENCE = 0.42;

export class Sequences {
  /** How often `write` has changed a value. */
  changeCount = 0;
  readonly #probe: Probe;
  readonly #target: TargetSession;
  readonly #inSource: Query;
  /** The cached values of the target's sequences. */
  readonly #written = new Map<string, SequenceState>();
  /**
   * Set when a source sequence is found to have moved backwards. The target gets its new value only from this LSN on.
   */
  #restartLsn: Lsn | undefined;
  #uncalledReadAtMs = -Infinity;

  constructor(probe: Probe, target: TargetSession) {
    this.#probe = probe;
    this.#target = target;
    const prepared = new PreparedStatements(probe.client);
    this.#inSource = (name, sql) => prepared.run(name, sql);
  }

  /** Reads those of the target's sequence values that are not cached yet. No transaction may be open. */
  async recall(sequences: readonly FollowedSequence[]): Promise<void> {
    const inTarget: Query = async <Row>(_: string, sql: string) => {
      await this.#target.begin();
      const { rows } = await this.#target.client.query(sql);
      await this.#target.run(['COMMIT']);
      return rows as Row[];
    };
    const unknown = sequences.filter(({ name }) => !this.#written.has(name));
    for (const [name, value] of await readValues(inTarget, 'name', unknown)) this.#written.set(name, value);
  }

  /** Forgets the target's values, except those of the given sequences. */
  forget(except: readonly FollowedSequence[] = []): void {
    const kept = new Set(except.map(({ name }) => name));
    for (const name of this.#written.keys()) if (!kept.has(name)) this.#written.delete(name);
  }

  readAll(sequences: readonly FollowedSequence[]): Promise<SequenceValues> {
    return readValues(this.#inSource, 'oid', sequences);
  }

  /**
   * Returns the values to write when the target reaches `position`. A sequence that went back keeps its value until
   * the stream has passed that moment, because the branch still has the rows with the higher values.
   */
  async readChanged(sequences: readonly FollowedSequence[], position: Lsn): Promise<SequenceValues> {
    await this.recall(sequences);
    const intervalMs = Math.max(UNCALLED_INTERVAL_MS, UNCALLED_MS_PER_SEQUENCE * sequences.length);
    const known = performance.now() - this.#uncalledReadAtMs < intervalMs ? this.#written : undefined;
    if (known === undefined) this.#uncalledReadAtMs = performance.now();
    const values = await readValues(this.#inSource, 'oid', sequences, known);
    const restarted: string[] = [];
    for (const { name, isAscending } of sequences) {
      const [was, is] = [this.#written.get(name)!, values.get(name)!];
      if (isSameState(was, is)) values.delete(name);
      else if (hasGoneBack(was, is, isAscending)) restarted.push(name);
    }
    if (restarted.length > 0 && position < (this.#restartLsn ??= await this.#probe.barrier())) {
      for (const name of restarted) values.delete(name);
      this.#uncalledReadAtMs = -Infinity; // Reread uncalled sequences in the next batch, or `#restartLsn` is lost.
    } else {
      this.#restartLsn = undefined;
    }
    return values;
  }

  /**
   * An unlogged sequence would restart in every child, and repeat its values. That is harmless only if an unlogged
   * table owns it, so the others become logged. Returns a note on them.
   */
  async makeLogged(sequences: readonly Sequence[]): Promise<string[]> {
    const unlogged = sequences.flatMap(({ name, isLogged }) => (isLogged ? [] : name));
    if (unlogged.length === 0) return [];
    const found = await this.#target.readQualified<{ name: string }>(
      `SELECT name FROM unnest(${arrayLiteral(unlogged)}::text[]) AS name
       JOIN pg_class s ON s.oid = name::regclass WHERE ${MUST_CONTINUE}`,
    );
    const names = found.map(({ name }) => name);
    await this.#target.run(names.map((name) => `ALTER SEQUENCE ${name} SET LOGGED`));
    return names.length === 0 ? [] : [`these unlogged sequences are logged in the branch: ${names.join(', ')}`];
  }

  async write(values: SequenceValues): Promise<void> {
    const changed = [...values].filter(([name, value]) => !isSameState(this.#written.get(name), value));
    if (changed.length === 0) return;
    this.changeCount++;
    await setSequenceStates(this.#target.client, changed);
    for (const [name, value] of changed) this.#written.set(name, value);
  }
}

function hasGoneBack(was: SequenceState, is: SequenceState, isAscending: boolean): boolean {
  if (was.lastValue === is.lastValue) return was.isCalled;
  return isAscending ? BigInt(is.lastValue) < BigInt(was.lastValue) : BigInt(is.lastValue) > BigInt(was.lastValue);
}

/**
 * Reads the sequences' values. pg_sequence_last_value() is null before a sequence's first call, so the group of such a
 * sequence is read with SELECT, unless `known` already has it as uncalled.
 */
async function readValues(
  query: Query,
  by: 'oid' | 'name',
  sequences: readonly FollowedSequence[],
  known?: SequenceValues,
): Promise<Map<string, SequenceState>> {
  const values = new Map<string, SequenceState>();
  for (let start = 0; start < sequences.length; start += SEQUENCES_AT_ONCE) {
    const group = sequences.slice(start, start + SEQUENCES_AT_ONCE);
    const all = `${arrayLiteral(group.map((sequence) => String(sequence[by])))}::regclass[]`;
    const [row] = await query<{ lasts: (string | null)[] }>(
      `called_${start}`,
      `SELECT ARRAY(SELECT pg_sequence_last_value(unnest(${all}))) AS lasts`,
    );
    for (const [i, { name }] of group.entries()) {
      const [last, old] = [row!.lasts[i], known?.get(name)];
      if (last) values.set(name, { lastValue: last, isCalled: true });
      else if (old?.isCalled === false) values.set(name, old);
    }
    if (group.every(({ name }) => values.has(name))) continue;
    const states = await query<SequenceState>(`uncalled_${start}`, statesQuery(group.map(({ name }) => name)));
    for (const [i, state] of states.entries()) values.set(group[i]!.name, state);
  }
  return values;
}
