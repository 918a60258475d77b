/**
 * Rewrites a statement that blocks a table while it builds an index or checks a constraint. The result is a list of
 * statements that each hold a blocking lock only briefly, if each commits separately.
 *
 * The recording decides whether a statement has blocked anything. Postgres' grammar is used only for the new text. If
 * any part of a statement cannot be converted exactly, the statement gets a reason instead of an alternative.
 */
import type { DropStmt, IndexStmt, Node, ReindexStmt } from 'libpg-query';
import type { RecordedStatement } from '../../../api/v2/rehearsal/recordings.ts';
import { withoutPassword } from '../../../base/log-line.ts';
import { statementSql } from '../../../sharding/deparse.ts';
import { names, parseStatements } from '../../../sharding/parse.ts';
import { Rejection } from '../../../sharding/rejection.ts';
import { TABLES_MAX } from '../report.ts';
import { addsConstraint, alterSteps, nameSql } from './alter-steps.ts';
import { blockedTables, Doubt, type Effects, type Migration, replacementDoubt, Target } from './target.ts';

export { loadParser } from '../../../sharding/parse.ts';

/** The shim cuts a longer statement, and its beginning can be another valid one. */
const WHOLE_BYTES_MAX = 3900;
const STEPS_MAX = 100;
/** A report shows each step on one line, and replaces these characters. */
const UNPRINTABLE = /[\p{Cc}\p{Bidi_Control}\u2028\u2029\uFFFD]/u;

type Advice = Pick<RecordedStatement, 'nonblocking_sql' | 'no_nonblocking_reason'>;

/** Call `loadParser` first. */
export function nonblockingAdvice(statement: Effects, migration: Migration): Advice {
  const { number, command, locks, scans, rewrites } = statement;
  const hasRead = scans.length + rewrites.length > 0;
  const isCandidate = /^(CREATE INDEX|ALTER TABLE|REINDEX)$/.test(command)
    ? hasRead
    : command === 'DROP INDEX' && locks.length > 0;
  if (!isCandidate) return {};
  const sql = migration.texts[number - 1]!;
  try {
    if (Buffer.byteLength(sql) > WHOLE_BYTES_MAX) throw new Doubt('the statement is too long to be recorded in full');
    const [node, ...others] = parseStatements(sql);
    const steps = node && others.length === 0 ? stepsOf(node, statement, migration) : undefined;
    if (steps === undefined) return {};
    if (withoutPassword(sql) !== sql) throw new Doubt('a part of the statement looks like a password, and is hidden');
    if (steps.some((step) => UNPRINTABLE.test(step))) throw new Doubt('the statement has an unprintable character');
    if (steps.length > STEPS_MAX) throw new Doubt(`it would take more than ${STEPS_MAX} statements`);
    return { nonblocking_sql: steps };
  } catch (problem) {
    if (problem instanceof Doubt) return { no_nonblocking_reason: problem.message };
    if (problem instanceof Rejection) return { no_nonblocking_reason: 'Strata cannot rewrite this syntax' };
    throw problem;
  }
}

/** Returns undefined for a statement that neither changes an index nor adds a constraint. */
function stepsOf(node: Node, statement: Effects, migration: Migration): string[] | undefined {
  if ('ReindexStmt' in node) return reindexSteps(node.ReindexStmt, statement, migration);
  if ('DropStmt' in node) return dropSteps(node.DropStmt, statement, migration);
  if ('IndexStmt' in node && !node.IndexStmt.concurrent) {
    return indexSteps(node.IndexStmt, statement, new Target(node.IndexStmt.relation!, statement, migration));
  }
  if (!('AlterTableStmt' in node) || !addsConstraint(node.AlterTableStmt)) return undefined;
  if (statement.rewrites.length > 0) throw new Doubt('the statement also rewrites the table');
  return alterSteps(node.AlterTableStmt, new Target(node.AlterTableStmt.relation!, statement, migration));
}

/**
 * Postgres cannot index a partitioned table concurrently. But the original statement adopts each matching index of a
 * partition, so it is brief once the partitions that it scanned have theirs.
 */
function indexSteps(index: IndexStmt, { scans }: Effects, target: Target): string[] {
  if (index.unique) target.requireNoEarlierDrop();
  if (!target.isPartitioned) return [statementSql({ IndexStmt: { ...index, concurrent: true } })];
  if (scans.length >= TABLES_MAX) throw new Doubt(`the statement scans ${TABLES_MAX} or more partitions`);
  const { before } = target.migration;
  const partitions = target.partitions('after');
  const scanned = partitions.filter(({ oid, name }) =>
    before.some((each) => each.oid === oid && each.name === name && scans.includes(name)),
  );
  const hasNewRows = partitions.some(({ oid, hasInserts }) => hasInserts && !before.some((each) => each.oid === oid));
  if (scanned.length < scans.length || hasNewRows) {
    throw new Doubt('the migration also renames, removes or fills a partition');
  }
  const { idxname: _, if_not_exists: __, ...unnamed } = index;
  const builds = scanned.map(({ schemaname, relname }) => {
    const relation = { schemaname, relname, inh: true, relpersistence: 'p' };
    return { ...unnamed, relation, concurrent: true };
  });
  return [...builds, index].map((each) => statementSql({ IndexStmt: each }));
}

function reindexSteps({ kind, relation, params }: ReindexStmt, statement: Effects, migration: Migration) {
  if (!/_(INDEX|TABLE)$/.test(kind!) || params) return undefined;
  const isTable = kind!.endsWith('TABLE');
  const isSkipped = blockedTables(statement, migration).some(({ indexes }) =>
    indexes.some(({ name, isExclusion, isValid }) =>
      isTable ? isExclusion || !isValid : isExclusion && name === relation!.relname,
    ),
  );
  if (isSkipped) throw new Doubt("REINDEX CONCURRENTLY would skip an invalid index or an exclusion constraint's index");
  return [`REINDEX ${isTable ? 'TABLE' : 'INDEX'} CONCURRENTLY ${nameSql(relation!)}`];
}

function dropSteps(drop: DropStmt, statement: Effects, migration: Migration) {
  const { objects = [], behavior, concurrent } = drop;
  if (concurrent) return undefined;
  const tables = blockedTables(statement, migration);
  const dropped = objects.map((each) => ('List' in each ? names(each.List.items).at(-1) : undefined));
  const isOwner = ({ indexes }: (typeof tables)[number]) => indexes.some(({ name }) => dropped.includes(name));
  const isLocked = ({ name }: (typeof tables)[number]) => statement.locks.some(({ table }) => table === name);
  if (behavior === 'DROP_CASCADE') throw new Doubt('DROP INDEX CONCURRENTLY does not support CASCADE');
  if (migration.before.some((each) => each.isPartitioned && (isLocked(each) || isOwner(each)))) {
    throw new Doubt('Postgres cannot drop an index of a partitioned table concurrently');
  }
  // The next statement that scans the table under this statement's lock may build the replacement.
  const keyed = tables.filter(({ indexes }) => indexes.some((each) => each.isUnique && dropped.includes(each.name)));
  const later = migration.statements.filter(
    (each) => each.session === statement.session && each.number > statement.number,
  );
  const isReplaced = keyed.some(({ name }) => {
    const locks = (each: Effects) => each.locks.some(({ table }) => table === name);
    const next = later.find((each) => locks(each) || each.scans.includes(name));
    return next !== undefined && !locks(next);
  });
  if (isReplaced) throw replacementDoubt();
  return objects.map((each) => statementSql({ DropStmt: { ...drop, objects: [each], concurrent: true } }));
}
