/**
 * Serves the SQL diff functions (compute/admin/branch-functions.sql), which compare a branch with another branch or
 * with its own branch point. A request can refer only to the project of the endpoint that it came from, and only to the
 * branches that a session there may read (access/session-access.ts).
 */
import { ANSWER_BYTES_MAX, answerTooLarge, type SqlAnswer, type SqlQuestion } from '../../api/control.ts';
import type { NamedCells, RowDifference, TableDifference } from '../../api/v2/diffs.ts';
import { countRows } from '../../api/v2/client-helpers.ts';
import { StrataError } from '../../base/errors.ts';
import type { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { branchesOutsideCopy, decideForSession } from '../access/session-access.ts';
import { countSessionDenial, recordSessionRead } from '../audit/session-audit.ts';
import { db, lit } from '../metadata/query.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { defaultBaseOf, type DiffParts } from './branch-rows.ts';
import { compareSchemas } from './branch-schemas.ts';
import { type DifferenceAsked, readRowDifference, SHOWN_ROWS_MAX } from './row-difference.ts';
import { homeOf } from '../metadata/shard-layouts.ts';

const NAMES_SHOWN = 10;

export interface QuestionParts extends DiffParts {
  /** Runs the requests of the SQL diff functions one at a time per project. */
  readonly questions: KeyedMutex;
}

export async function answerQuestion(
  parts: QuestionParts,
  endpointId: string,
  question: SqlQuestion,
  signal: AbortSignal,
): Promise<SqlAnswer> {
  const { metadata } = parts.context;
  const { branch_id: branchId } = metadata.byId('endpoints', endpointId)!;
  const own = homeOf(metadata, metadata.byId('branches', branchId)!)!;
  if (own.kind !== 'branch') {
    // Reject a diff that SQL code requests from within an internal branch, to prevent recursion. A diff reads internal
    // branches and may run user code in them, which could request another diff.
    throw new StrataError(
      'bad-request',
      'cannot compare branches from a point-in-time connection: connect to the current state of a branch',
    );
  }
  const shownRows = question.kind === 'rows' ? (question.max_rows ?? SHOWN_ROWS_MAX) : 0;
  if (!(shownRows >= 0 && shownRows <= SHOWN_ROWS_MAX)) {
    throw new StrataError('bad-request', `invalid max_rows ${shownRows}: specify a number from 0 to ${SHOWN_ROWS_MAX}`);
  }
  const named = (wanted: unknown): BranchRow | undefined =>
    typeof wanted === 'string' ? findBranch(parts, own, wanted, question) : undefined;
  const branch = named(question.branch) ?? own;
  const base = named(question.base);
  if (base === undefined && branch.parent_id === null && branch.init_source !== 'schema-only') {
    const message = `branch ${branch.name} has no parent to compare with: specify another branch as base`;
    throw new StrataError('bad-request', message);
  }
  // While the diff waits or runs, a branch can become restricted, or receive rows that the session may not read.
  const requireAgain = (): void => {
    for (const { id } of new Set([branch, base ?? branch]))
      findBranch(parts, metadata.byId('branches', own.id)!, id, question);
  };
  // Run one diff per project at a time, because each diff needs two computes.
  return parts.questions.run(own.project_id, async () => {
    signal.throwIfAborted();
    requireAgain();
    for (const read of new Set([branch, base ?? branch])) recordSessionRead(parts.context.audit, own, read, question);
    const { kind, database, table } = question;
    const changed = { branchId: branch.id };
    const points = {
      base: base ? { branchId: base.id } : await defaultBaseOf(parts, own.project_id, changed),
      changed,
    };
    if (kind === 'schema') {
      const diff = await compareSchemas(parts, own.project_id, points, database, signal);
      const lines = diff.split('\n').slice(0, -1);
      return { rows: lines.map((line) => ({ line })), notes: [] };
    }
    const asked = {
      database,
      table: table ?? undefined,
      shownRows,
      wholeRow: kind === 'rows' ? changedCells() : undefined,
      signal,
    };
    const difference = await readRowDifference(parts, own.project_id, points, asked).finally(requireAgain);
    return rowsAnswer(difference, kind, shownRows);
  });
}

function rowsAnswer({ databases }: RowDifference, kind: SqlQuestion['kind'], shownRows: number): SqlAnswer {
  const tables = databases.flatMap((each) => each.tables);
  const notes = databases.flatMap((each) => each.notes);
  if (kind === 'tables') return { rows: tables.map(toCounts), notes };
  const more = tables.reduce((sum, each) => sum + countRows(each) - each.rows.length, 0);
  const left = more === 0 ? [] : [`${more} more rows differ: at most ${shownRows} are shown`];
  return { rows: tables.flatMap((each) => each.rows.map((row) => toRow(each, row))), notes: [...notes, ...left] };
}

function toCounts({ schema_name, name, read_whole: readWhole, notes, ...counts }: TableDifference): object {
  const { inserted_rows, updated_rows, deleted_rows } = counts;
  const note = [...notes, ...(readWhole === undefined ? [] : [`full scan: ${readWhole}`])].join('; ');
  return { schema_name, table_name: name, inserted_rows, updated_rows, deleted_rows, note: note || null };
}

/** Returns a function that drops the unchanged cells of each row, and fails as soon as the result is too large. */
function changedCells(): DifferenceAsked['wholeRow'] {
  let characters = 0;
  return (row, key) => {
    const { before, after } = row;
    const isKept = (column: string): boolean => key.includes(column) || before?.[column] !== after?.[column];
    const [was, is] = [before, after].map((cells) => cells && pick(cells, Object.keys(cells).filter(isKept)));
    for (const value of [was, is].flatMap((cells) => Object.values(cells ?? {}))) characters += value?.length ?? 0;
    if (characters > ANSWER_BYTES_MAX) throw answerTooLarge();
    return { change: row.change, ...(was && { before: was }), ...(is && { after: is }) };
  };
}

/** Converts a row difference to a result row. For an update, only the changed cells are included. */
function toRow({ key }: TableDifference, { change, before, after }: TableDifference['rows'][number]): object {
  const isChanged = (column: string): boolean => before?.[column] !== after?.[column];
  const changed = (cells: NamedCells | undefined): NamedCells | null =>
    cells === undefined ? null : pick(cells, Object.keys(cells).filter(isChanged));
  const isUpdate = before !== undefined && after !== undefined;
  return {
    operation: change,
    key: key.length === 0 ? null : pick((before ?? after)!, key),
    before: isUpdate ? changed(before) : (before ?? null),
    after: isUpdate ? changed(after) : (after ?? null),
  };
}

function pick(cells: NamedCells, columns: readonly string[]): NamedCells {
  return Object.fromEntries(columns.map((column) => [column, cells[column]!]));
}

function findBranch(parts: QuestionParts, own: BranchRow, wanted: string, question: SqlQuestion): BranchRow {
  const { metadata, audit } = parts.context;
  const action = question.kind === 'schema' ? 'schema.read' : 'rows.read';
  const listed = db
    .selectFrom('branches')
    .selectAll()
    .where('project_id', '=', own.project_id)
    .where('deleted_at', 'is', null)
    .where('kind', '=', lit('branch'));
  const outside = action === 'rows.read' && wanted !== own.id ? branchesOutsideCopy(metadata, own) : undefined;
  const outcomeFor = (branch: BranchRow) => {
    const { outcome } = decideForSession(metadata, own, action, branch);
    return outcome === 'allow' && outside?.has(branch.id) ? 'deny' : outcome;
  };
  const found = metadata.get(listed.where((eb) => eb(eb.val(wanted), 'in', [eb.ref('id'), eb.ref('name')])));
  const outcome = found === undefined ? 'hide' : outcomeFor(found);
  if (outcome === 'allow') return parts.branches.ready(own.project_id, found!.id);
  if (outcome === 'deny') {
    const reason =
      found!.restricted === 1
        ? 'is restricted, so other branches cannot read its rows'
        : `has rows from outside the copy with which the history of branch ${own.name} begins`;
    const message = `branch ${found!.name} ${reason}: omit it to compare this branch with its own branch point`;
    countSessionDenial(audit, own, found!, question, message);
    throw new StrataError('forbidden', message);
  }
  const all = metadata.all(listed.orderBy('created_at')).filter((branch) => outcomeFor(branch) === 'allow');
  const names = all.slice(0, NAMES_SHOWN).map(({ name }) => name);
  const others = all.length > NAMES_SHOWN ? `, and ${all.length - NAMES_SHOWN} more` : '';
  const advice = `specify one of ${names.join(', ')}${others}`;
  const message = `branch ${JSON.stringify(wanted)} does not exist in this project: ${advice}`;
  throw new StrataError('not-found', message);
}
