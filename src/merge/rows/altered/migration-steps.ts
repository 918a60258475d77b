/**
 * Tells which commits of a branch belong to its recorded migrations, and lists the writes of each table.
 *
 * A migration is the transaction that records it. If that transaction does nothing else, the migration has run before
 * it, and any commit since the previous record may be one of its steps.
 */
import { COMMIT_ITEMS_MAX } from '../../../api/history/commits.ts';
import type { SideCommit } from '../../../api/history/side-commits.ts';

/** Whether the merge base has a migration, or both sides have run it since, or only this side. */
export type Recorded = 'old' | 'shared' | 'own';

export interface Step {
  readonly of: Recorded;
  /**
   * A `certain` step records the migration or changes the schema. A `likely` one lies between a schema change and the
   * record. A `possible` one may as well be the application's.
   */
  readonly is: 'certain' | 'likely' | 'possible';
}

/** What one commit has done to one table. */
export interface TableWrite {
  readonly xid: number;
  /** Undefined for the application's commits. */
  readonly step: Step | undefined;
  /** False if the table still had the columns of the merge base. */
  readonly isAltered: boolean;
  readonly inserted: number;
  readonly updated: number;
  readonly changesOldRows: boolean;
}

export interface Records {
  /** The tables that record migrations, as `schema.name`. */
  readonly histories: readonly string[];
  /** The transactions that are known to belong to a migration, by their ID. */
  readonly xids: ReadonlyMap<number, Recorded>;
}

/** Returns the writes in commit order, by the last `schema.name` of their table. */
export function writesByTable(commits: readonly SideCommit[], records: Records): Map<string, TableWrite[]> {
  const steps = stepsOf(commits, records);
  const writes = new Map<string, TableWrite[]>();
  const altered = new Set<string>();
  let isAnyOmitted = false;
  for (const commit of commits) {
    const step = steps.get(commit);
    isAnyOmitted ||= commit.schemaChanges.length === COMMIT_ITEMS_MAX;
    for (const { kind, name } of commit.schemaChanges)
      altered.add(kind === 'column' ? name.replace(/\.[^.]*$/, '') : name);
    const changes = commit.schemaChanges.filter(({ kind }) => kind.endsWith('table'));
    const renames = changes.filter(({ formerName }) => formerName !== undefined);
    const moved = renames.map(({ name, formerName }) => [name, writes.get(formerName!) ?? []] as const);
    for (const { formerName } of renames) writes.delete(formerName!);
    // A table that takes the name of a dropped one may be its copy, so it keeps those writes too.
    for (const [name, earlier] of moved) writes.set(name, [...(writes.get(name) ?? []), ...earlier]);
    const replaced = changes.flatMap(({ action, name }) => (action === 'create' || action === 'alter' ? [] : name));
    const counts = new Map(commit.tables.map((each) => [`${each.schema}.${each.name}`, each]));
    for (const name of new Set([...counts.keys(), ...replaced])) {
      const { inserted = 0, updated = 0, deleted = 0 } = counts.get(name) ?? {};
      const changesOldRows = updated + deleted > 0 || replaced.includes(name);
      if (!writes.has(name)) writes.set(name, []);
      writes.get(name)!.push({
        xid: commit.xid,
        step,
        isAltered: isAnyOmitted || altered.has(name),
        inserted,
        updated,
        changesOldRows,
      });
    }
  }
  return writes;
}

/**
 * Returns true if only shared migrations can have made a change to a row. `writes` are all writes of the row's table,
 * and `xmin` is the row's last writer. That may be a subtransaction, whose ID follows that of its transaction.
 */
export function isMadeByShared(
  writes: readonly TableWrite[],
  xmin: number,
  change: 'insert' | 'update' | 'new column',
): boolean {
  const isShared = ({ step }: TableWrite): boolean => step?.of === 'shared' && step.is === 'certain';
  const exact = writes.findLastIndex(({ xid }) => xid === xmin);
  const last = exact >= 0 ? exact : writes.findLastIndex(({ xid }) => ((xmin - xid) | 0) > 0);
  if (last < 0 || !isShared(writes[last]!)) return false;
  if (change === 'insert' && exact >= 0 && !writes[last]!.changesOldRows) return true;
  const isHarmless = (write: TableWrite): boolean =>
    (change !== 'insert' && !write.changesOldRows) || (change === 'new column' && !write.isAltered);
  return writes.slice(0, last).every((write) => isShared(write) || isHarmless(write));
}

function stepsOf(commits: readonly SideCommit[], { histories, xids }: Records): Map<SideCommit, Step> {
  const steps = new Map<SideCommit, Step>();
  let of: Recorded = 'own';
  /** The commits between this one and the next record, if that has a transaction of its own. */
  let between: SideCommit[] | undefined;
  for (const commit of commits.toReversed()) {
    const record = commit.tables.find(({ schema, name }) => histories.includes(`${schema}.${name}`));
    const changesSchema = commit.schemaChanges.some(
      ({ action, kind, name }) => action !== 'truncate' && kind !== 'materialized view' && !histories.includes(name),
    );
    of = xids.get(commit.xid) ?? (record === undefined ? of : nextAfter(commit.xid, xids));
    if (record === undefined && between === undefined && !xids.has(commit.xid)) continue;
    const isCertain = !commit.isMixed && (record !== undefined || changesSchema || xids.has(commit.xid));
    steps.set(commit, { of, is: isCertain ? 'certain' : 'possible' });
    if (record !== undefined) {
      // Prisma inserts its row before the migration, and updates it afterwards.
      const isOpening = record.name === '_prisma_migrations' && record.updated === 0;
      between = !changesSchema && commit.tables.length === 1 && !isOpening ? [] : undefined;
    } else if (isCertain) for (const later of between?.splice(0) ?? []) steps.set(later, { of, is: 'likely' });
    else if (!commit.isMixed) between?.push(commit);
  }
  return steps;
}

/** Finds a record that a subtransaction of `xid` has written. An overwritten record counts as the next one. */
function nextAfter(xid: number, xids: Records['xids']): Recorded {
  const later = [...xids.keys()].filter((each) => ((each - xid) | 0) > 0);
  return xids.get(later.toSorted((a, b) => (a - b) | 0)[0]!) ?? 'own';
}
