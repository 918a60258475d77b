/**
 * What is known about the table of a recorded statement. Strata sees the catalog only before and after the migration,
 * so a fact counts only if the two do not contradict each other.
 */
import type { RangeVar } from 'libpg-query';
import type { RecordedStatement } from '../../../api/v2/rehearsal/recordings.ts';
import type { TableShape } from './table-shapes.ts';

const NAME_BYTES_MAX = 63;
/** How many numbered forms of a default name are considered. */
const NUMBERS_MAX = 100;

export type Effects = Pick<RecordedStatement, 'number' | 'session' | 'command' | 'locks' | 'scans' | 'rewrites'>;

/** A migration, as one database saw it. */
export interface Migration {
  readonly before: readonly TableShape[];
  readonly after: readonly TableShape[];
  /** The statements that the report lists. */
  readonly statements: readonly Effects[];
  /** The recorded text of every statement, in the order of their numbers. It may contain passwords. */
  readonly texts: readonly string[];
}

/** Its message says why a statement gets no alternative. It never quotes a value. */
export class Doubt extends Error {}

/** Returns both shapes of each table that a statement blocked or scanned, and of the partitioned tables above those. */
export function blockedTables({ locks, scans }: Effects, { before, after }: Migration): TableShape[] {
  const names = new Set([...locks.map(({ table }) => table), ...scans]);
  const own = new Set(before.filter(({ name }) => names.has(name)).map(({ oid }) => oid));
  const all = [...before, ...after];
  const oids = new Set(all.flatMap(({ oid, ancestors }) => (own.has(oid) ? [oid, ...ancestors] : [])));
  return all.filter(({ oid }) => oids.has(oid));
}

export class Target {
  /** The table as the statement names it. */
  readonly name: RangeVar;
  /** The table before and after the migration, if it existed then. */
  readonly shapes: readonly TableShape[];
  readonly migration: Migration;
  readonly #statement: Effects;
  readonly #oid: number;
  readonly #temporaryNames = new Set<string>();

  constructor(name: RangeVar, statement: Effects, migration: Migration) {
    const { before, after } = migration;
    const isNamed = (each: TableShape) =>
      each.relname === name.relname && each.schemaname === (name.schemaname ?? each.schemaname);
    const blocked = blockedTables(statement, migration).filter(isNamed);
    const created = after.filter((each) => isNamed(each) && !before.some(({ oid }) => oid === each.oid));
    const [oid, ...others] = new Set((blocked.length > 0 ? blocked : created).map((each) => each.oid));
    if (oid === undefined || others.length > 0) throw new Doubt('Strata cannot tell which table the statement names');
    this.name = name;
    this.shapes = [...before, ...after].filter((each) => each.oid === oid);
    this.migration = migration;
    this.#statement = statement;
    this.#oid = oid;
  }

  get isPartitioned(): boolean {
    return this.shapes[0]!.isPartitioned;
  }

  /** Returns the partitions that store rows. */
  partitions(moment: 'before' | 'after'): TableShape[] {
    return this.migration[moment].filter((each) => !each.isPartitioned && each.ancestors.includes(this.#oid));
  }

  isScalar(column: string): boolean {
    const known = this.shapes.map(({ columns }) => columns[column]);
    return known.includes(false) && !known.includes(true);
  }

  /** Returns the name that Postgres gave to an unnamed constraint: the only new one among the names that it tries. */
  chosenName(columns: readonly string[], label: string): string {
    const tried = Array.from({ length: NUMBERS_MAX }, (_, at) =>
      objectName(this.name.relname!, columns, `${label}${at || ''}`),
    );
    const [name, ...others] = this.newConstraints(this.#oid).filter((each) => tried.includes(each));
    // A later statement that names one of them may have dropped or renamed the constraint.
    const later = this.migration.texts.slice(this.#statement.number).join('\n').toLowerCase();
    if (name === undefined || others.length > 0 || later.includes(tried[0]!.toLowerCase())) {
      throw new Doubt('Strata cannot tell which name Postgres chose: give each constraint a name');
    }
    return name;
  }

  newConstraints(table: number): string[] {
    const of = (shapes: readonly TableShape[]) => shapes.find(({ oid }) => oid === table)?.constraints ?? [];
    const old = new Set(of(this.migration.before).map(({ oid }) => oid));
    return of(this.migration.after).flatMap(({ oid, name }) => (old.has(oid) ? [] : name));
  }

  /** Returns a name for a constraint or an index that exists only between the steps. */
  temporaryName(columns: readonly string[], label: string): string {
    const all = [...this.migration.before, ...this.migration.after];
    const taken = new Set(
      all.flatMap((each) => [each.relname, ...[...each.constraints, ...each.indexes].map(({ name }) => name)]),
    );
    for (let at = 0; ; at++) {
      const name = objectName(this.name.relname!, columns, `${label}${at || ''}`);
      if (taken.has(name) || this.#temporaryNames.has(name)) continue;
      this.#temporaryNames.add(name);
      return name;
    }
  }

  /** A transaction can replace a constraint without a gap. Steps that commit separately would leave one. */
  requireNoEarlierDrop(): void {
    const { number, session, locks } = this.#statement;
    const isOwn = ({ table }: { table: string }) => table === this.shapes[0]!.name;
    // A drop locks the table exclusively, so a later statement of its transaction has no lock of its own.
    if (locks.some(isOwn)) return;
    const holder = this.migration.statements.findLast(
      (each) => each.number < number && each.session === session && each.locks.some(isOwn),
    );
    const keys = this.shapes[0]!.indexes.flatMap(({ name, isUnique }) => (isUnique ? name : []));
    const mentions = (sql: string, name: string) => sql.toLowerCase().includes(name.toLowerCase());
    const isDrop = (sql: string) =>
      (/\bDROP\s+CONSTRAINT\b/i.test(sql) && this.shapes.some(({ relname }) => mentions(sql, relname))) ||
      (/\bDROP\s+INDEX\b/i.test(sql) && keys.some((name) => mentions(sql, name)));
    if (holder && this.migration.texts.slice(holder.number - 1, number - 1).some(isDrop)) throw replacementDoubt();
  }
}

export function replacementDoubt(): Doubt {
  return new Doubt(
    'the transaction drops a constraint or a unique index, and separate steps would leave the table without it: ' +
      'add the new one first, or drop and add in one ALTER TABLE',
  );
}

/** Shortens the parts of a name as Postgres does (makeObjectName in indexcmds.c). */
function objectName(table: string, columns: readonly string[], label: string): string {
  const parts = [Array.from(table), Array.from(columns.join('_'))] as const;
  const joined = () => [...parts.map((part) => part.join('')), label].filter(Boolean).join('_');
  while (Buffer.byteLength(joined()) > NAME_BYTES_MAX) parts[parts[0].length > parts[1].length ? 0 : 1].pop();
  return joined();
}
