/** The input and the result of a schema merge (merge-schema.ts). */
import type { FactBase } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import type { MergedProperties } from './merge-properties.ts';
import type { Table } from '../core/tables.ts';
import type { MergeRole, UsersRights } from '../core/users-rights.ts';

export interface SchemaSides {
  readonly base: Client;
  readonly theirs: Client;
  readonly ours: Client;
  readonly rights: UsersRights | undefined;
  /** Of ours. */
  readonly role: MergeRole | undefined;
  readonly baseTables: readonly Table[];
  /** As theirs has them. */
  readonly tables: readonly Table[];
}

/** Statements, each by itself. */
export interface SchemaStep {
  /** Before any rows come. */
  readonly before: readonly string[];
  /** When all have come. */
  readonly after: readonly string[];
  /** To be given last. */
  readonly properties?: MergedProperties;
  /** The target's facts before and after all statements (verify-schema.ts). */
  readonly verification?: { readonly before: FactBase; readonly expected: FactBase; readAgain(): Promise<FactBase> };
  /** Before both, and committed: Postgres wants that of labels of enums, and the other databases need the same roles. */
  readonly alone: readonly string[];
  /** What is run in place of those that are shown without their passwords. */
  readonly withSecrets: ReadonlyMap<string, string>;
  /** What ours gets in tables that it has, as `columnKey()` has them. */
  readonly newColumns: ReadonlySet<string>;
  /** Materialized views that it makes without rows, and that had some: as `quoteName()` has them. */
  readonly emptyViews: readonly string[];
  readonly notes: readonly string[];
}
