/** The input and the result of a schema merge (merge-schema.ts). */
import type { FactBase } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import type { MergedProperties } from './merge-properties.ts';
import type { Table } from '../core/tables.ts';
import type { MergeRole, UserPrivileges } from '../core/user-privileges.ts';
import type { AssumesValues } from './dropped-data.ts';

export interface SchemaSides {
  readonly base: Client;
  readonly theirs: Client;
  readonly ours: Client;
  readonly rights: UserPrivileges | undefined;
  /** The merge's temporary Postgres role, through which the session to the target also switches to a table's owner. */
  readonly role: MergeRole | undefined;
  readonly baseTables: readonly Table[];
  /** The tables of the merge's source. */
  readonly tables: readonly Table[];
  readonly assumesValues?: AssumesValues;
  /** If set, the only schema change is to bring back these tables of the source (restored-tables.ts). */
  readonly restoring?: readonly Table[] | undefined;
}

/** The planned schema changes. Each string is a separate statement. */
export interface SchemaStep {
  /** The statements to run before any rows are merged. */
  readonly before: readonly string[];
  /** The statements to run after all rows are merged. */
  readonly after: readonly string[];
  /** The object properties that pg-delta does not handle, to be set after all other schema statements. */
  readonly properties?: MergedProperties;
  /**
   * The input for verifying the merged schema (verify-schema.ts): the target's schema before the merge, the schema that
   * it should have afterwards, and a function that reads the actual result.
   */
  readonly verification?: { readonly before: FactBase; readonly expected: FactBase; readAgain(): Promise<FactBase> };
  /**
   * The statements to commit in a separate transaction before the merge. They add enum labels, which Postgres cannot
   * use before they are committed, and roles, which the merge's transactions in other databases need too.
   */
  readonly alone: readonly string[];
  /** Maps each redacted statement to the one with the real secrets, which is run instead. */
  readonly withSecrets: ReadonlyMap<string, string>;
  /** The columns that are added to the target's existing tables, as `columnKey()` values. */
  readonly newColumns: ReadonlySet<string>;
  /** The materialized views that had rows and are recreated empty, in `quoteName()` format. */
  readonly emptyViews: readonly string[];
  readonly notes: readonly string[];
}
