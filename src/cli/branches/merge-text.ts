/** The text output of `strata branches merge`, `branches cherry-pick` and `strata revert`. */
import type { MergeAnswer } from '../../api/v2/merges.ts';
import { countRows } from '../../api/v2/client-helpers.ts';
import { formatCount, formatTable, quoteForShell } from '../../base/format.ts';

export interface MergeLabels {
  readonly project?: string;
  readonly database?: string;
  readonly from: string;
  readonly into: string;
  readonly verb: keyof typeof NOTHING_LEFT;
  readonly preview: boolean;
  /** True if the preview is that of a merge request. Such a merge is applied by approving the request. */
  readonly isReview?: boolean;
  /** True if the reader is the author of a merge request, who cannot resolve its conflicts. */
  readonly isForAuthor?: boolean;
}

const NOTHING_LEFT = {
  merge: (from: string, into: string) => `nothing to merge: ${into} already has all changes from ${from}`,
  cherryPick: (from: string, into: string) =>
    `nothing to cherry-pick: ${into} already has the selected changes from ${from}`,
  undo: (_from: string, into: string) => `nothing to undo: no changes from the merge remain in ${into}`,
  revert: (from: string, into: string) => `nothing to revert: no rows or schemas in ${into} have changes from ${from}`,
} as const;

const DONE = {
  merge: (from: string, into: string) => `merged ${from} into ${into}`,
  cherryPick: (from: string, into: string) => `cherry-picked the selected changes from ${from} into ${into}`,
  undo: (from: string, into: string) => `undid the merge of ${from} into ${into}`,
  revert: (from: string, into: string) => `reverted ${from} in ${into}`,
} as const;

export const CONFLICTS_HEADING = 'conflicts (each line starts with the ID of the conflict):';

export function fastForwardHint(into: string): string {
  return `use --fast-forward, which restarts the compute of ${into}`;
}

/** Suggests ways to resolve the conflicts. The hint omits `--rule` for `cherry-pick`, which lacks that option. */
export function resolutionHint(answer: Partial<MergeAnswer>, { verb, into }: MergeLabels): string {
  if (answer.conflicts?.some(({ kind }) => kind === 'unproven')) {
    return 'follow the advice of each conflict; an unproven change needs its own --resolve ID=theirs';
  }
  const sides = new Set(answer.conflicts?.flatMap((conflict) => conflict.sides));
  const byRule = verb === 'cherryPick' ? '' : 'a column with --rule, ';
  const [side, otherSide] = (['ours', 'theirs'] as const).filter((each) => sides.has(each));
  const hint = otherSide
    ? `resolve one with --resolve ID=theirs (or =ours), ${byRule}or all with --ours or --theirs`
    : side
      ? `resolve one with --resolve ID=${side}, or all with --${side}`
      : verb === 'revert'
        ? 'revert or correct the later changes first, or select other rows'
        : 'change one of the branches, and try again';
  return answer.can_fast_forward
    ? `${hint}\n${into} has no changes of its own: you can ${fastForwardHint(into)}`
    : hint;
}

/** Ends a schema statement as psql expects it. */
export function terminated(statement: string): string {
  return statement.startsWith('\\') ? statement : `${statement.trim().replace(/;$/, '')};`;
}

export function textOf(answer: MergeAnswer, told: MergeLabels): string {
  const { from, into, verb, preview, project, database } = told;
  const { schema_statements: statements, tables, conflicts, notes, remaining = 0 } = answer;
  const count = (value: number): string => (value === 0 ? '-' : String(value));
  const isOne = answer.db_name !== undefined;
  const rows = tables
    .filter((table) => countRows(table) > 0)
    .map((table) => [
      ...(isOne ? [] : [table.db_name]),
      `${table.schema_name}.${table.name}`,
      ...[table.inserted_rows, table.updated_rows, table.deleted_rows].map(count),
    ]);
  const isChange = rows.length + statements.length > 0 || answer.fast_forward === true;
  const scope = Object.entries({ project, database }).flatMap(([name, value]) =>
    value === undefined ? [] : [`--${name}`, value],
  );
  const hint = () => (told.isForAuthor ? 'change your branch, or ask the reviewer' : resolutionHint(answer, told));
  return [
    ...(isChange ? [headingOf(answer, told)] : []),
    ...(isChange || conflicts.length > 0 ? [] : [NOTHING_LEFT[verb](from, into)]),
    ...statements.map(terminated),
    ...(rows.length === 0
      ? []
      : [formatTable([...(isOne ? [] : ['DATABASE']), 'TABLE', 'INSERTED', 'UPDATED', 'DELETED'], rows)]),
    ...tables
      .filter((table) => table.cells_by_rule > 0)
      .map((table) => `values merged by rules in ${table.schema_name}.${table.name}: ${table.cells_by_rule}`),
    ...(conflicts.length === 0 ? [] : [CONFLICTS_HEADING, conflictsText(answer)]),
    ...answer.warnings.map(({ db_name: name, message }) => `warning: ${isOne ? '' : `${name}: `}${message}`),
    ...notes,
    ...(remaining === 0 ? [] : [`rows that differ from what the merge wrote: ${remaining}`]),
    ...(preview && !told.isReview && (isChange || conflicts.length > 0)
      ? [
          (verb === 'revert' ? '' : `to apply only the previewed changes: --source-lsn ${answer.source_lsn}; `) +
            `to fail if ${into} has changed: --target-lsn ${answer.lsn}`,
        ]
      : []),
    ...(conflicts.length === 0
      ? []
      : [`${formatCount(answer.conflict_count, 'conflict')} must be resolved first: ${hint()}`]),
    ...(preview || !isChange || verb === 'undo' || verb === 'revert'
      ? []
      : [`to undo: strata branches merge ${[from, '--into', into, ...scope].map(quoteForShell).join(' ')} --undo`]),
  ].join('\n');
}

function headingOf(answer: MergeAnswer, { from, into, verb, preview }: MergeLabels): string {
  if (answer.fast_forward !== true)
    return preview ? `changes that would be applied to ${into}:` : DONE[verb](from, into);
  if (verb === 'undo') return `${preview ? 'would undo' : 'undid'} the fast-forward of ${into} to ${from}`;
  return `${preview ? 'would fast-forward' : 'fast-forwarded'} ${into} to ${from}`;
}

/** Formats the conflicts, one per line, and notes any limit on how each can be resolved. */
export function conflictsText({ conflicts, db_name: database }: Pick<MergeAnswer, 'conflicts' | 'db_name'>): string {
  return conflicts
    .map((conflict) => {
      const { id, kind, schema_name: schema, table_name: table, key = {}, column, message, sides } = conflict;
      const name = [...(database === undefined ? [conflict.db_name] : []), schema, table, column]
        .filter((part) => part !== undefined && part !== '')
        .join('.');
      const row = Object.entries(key).map(([each, value]) => `${each}=${value}`);
      const cells = (['base', 'ours', 'theirs'] as const)
        .filter((side) => conflict[side] !== undefined)
        .map((side) => `${side}: ${conflict[side] ?? 'NULL'}`);
      const details = [...cells, ...(message === undefined ? [] : [message])].join(', ');
      const limit = sides.length === 0 ? '  [change a branch]' : sides.length === 1 ? `  [only ${sides[0]}]` : '';
      return `${id} ${[kind, name, ...row].filter((part) => part !== '').join(' ')}  ${details}${limit}`;
    })
    .join('\n');
}
