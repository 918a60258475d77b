/** What the API answers when branches are compared, or merged. Values of rows are text, as Postgres writes them; null is NULL. */
import type { MergeConflictKind, MergeSide } from './row-comparison.ts';

export type NamedCells = Readonly<Record<string, string | null>>;

export interface RowCounts {
  readonly inserted_rows: number;
  readonly updated_rows: number;
  readonly deleted_rows: number;
}

export interface TableDifference extends RowCounts {
  readonly schema_name: string;
  readonly name: string;
  readonly key: readonly string[];
  /** Why it was; absent: only changed pages were read. */
  readonly read_whole?: string;
  readonly notes: readonly string[];
  /** As many as were asked for. */
  readonly rows: readonly {
    readonly change: 'insert' | 'update' | 'delete';
    readonly before?: NamedCells;
    readonly after?: NamedCells;
  }[];
}

/** `GET …/compare_rows` */
export interface RowDifference {
  readonly base_lsn: string;
  readonly lsn: string;
  readonly databases: readonly {
    readonly name: string;
    readonly notes: readonly string[];
    readonly tables: readonly TableDifference[];
    readonly sequences: readonly {
      readonly schema_name: string;
      readonly name: string;
      readonly before: string;
      readonly after: string;
    }[];
  }[];
}

/** By name: what Postgres knows of an object, definitions as it writes them. */
export type Attributes = Readonly<Record<string, unknown>>;

export interface ObjectDifference {
  /** What was renamed may have changed too. */
  readonly change: 'added' | 'removed' | 'changed' | 'renamed';
  /** `table`, `column`, `materialized_view`, `grant` … */
  readonly kind: string;
  /** Absent: it is in none. */
  readonly schema_name?: string;
  /** Of which it is a part, or to which it belongs; in the same schema. */
  readonly on?: { readonly kind: string; readonly name: string; readonly column?: string };
  /** A function's has the types of its arguments, and a grant's is who got it. */
  readonly name: string;
  /** Of what was renamed. */
  readonly former_name?: string;
  /** Absent: it is the same. */
  readonly former_schema_name?: string;
  /** All of them, or, of what is on both sides, those that differ. */
  readonly before?: Attributes;
  readonly after?: Attributes;
}

export interface DatabaseObjects {
  readonly name: string;
  readonly notes: readonly string[];
  /** Each is followed by its parts. */
  readonly objects: readonly ObjectDifference[];
}

/** `GET …/compare_objects` */
export interface SchemaDifference {
  readonly base_lsn: string;
  readonly lsn: string;
  /** Whether renamed objects are known. If not, each is one removed and one added. */
  readonly knows_renames: boolean;
  readonly databases: readonly DatabaseObjects[];
}

export interface ConflictAnswer {
  readonly db_name: string;
  /** By which it is settled. */
  readonly id: string;
  readonly kind: MergeConflictKind;
  /** Which can be taken; with none, one of the branches has to change first. */
  readonly sides: readonly MergeSide[];
  readonly schema_name: string;
  readonly table_name: string;
  readonly key?: NamedCells;
  /** Absent: it is about the whole row, and the sides are rows as JSON. */
  readonly column?: string;
  readonly base?: string | null;
  readonly ours?: string | null;
  readonly theirs?: string | null;
  readonly message?: string;
}

/** `POST …/merge` */
export interface MergeAnswer {
  /** Absent: several were merged. */
  readonly db_name?: string;
  /** Where the two were one: of several databases, in the first. */
  readonly base_lsn: string;
  readonly source_lsn: string;
  /** The branch's head before. */
  readonly lsn: string;
  /** What changed in the schema. Of several databases, each begins with psql's `\connect`. */
  readonly schema_statements: readonly string[];
  readonly tables: readonly (RowCounts & {
    readonly db_name: string;
    readonly schema_name: string;
    readonly name: string;
    /** That both had changed, and a rule of their column has merged. */
    readonly cells_by_rule: number;
  })[];
  /** The first of them, where `conflict_count` is more. */
  readonly conflicts: readonly ConflictAnswer[];
  readonly conflict_count: number;
  /** By a second diff before the commit: rows that are not what they were to become. Absent with conflicts. */
  readonly remaining?: number;
  readonly notes: readonly string[];
}

export function countRows(counts: RowCounts): number {
  return counts.inserted_rows + counts.updated_rows + counts.deleted_rows;
}
