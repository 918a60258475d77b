/** `strata branches merge` and `branches cherry-pick`: apply the changes of one branch to another, and undo a merge. */
import { type Command, InvalidArgumentError } from 'commander';
import { MERGE_WAIT_MS_MIN, type Resolution } from '../../api/row-comparison.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { MergeAnswer, MergeOptions as MergeBody } from '../../api/v2/merges.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { withRisks } from '../client/consent.ts';
import { findBranch } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatCount } from '../../base/format.ts';
import type { CommandHelp } from '../client/help.ts';
import { parseRule, readRulesFile, RULES_FILE } from './merge-rules.ts';
import {
  CONFLICTS_HEADING,
  conflictsText,
  fastForwardHint,
  type MergeLabels,
  resolutionHint,
  textOf,
} from './merge-text.ts';
import { type OpeningOptions, withOpening } from './restricted-rows.ts';

export interface ResolvingOptions {
  readonly ours: boolean;
  readonly theirs: boolean;
  readonly resolve: readonly string[];
  /** Path of the rules file, or false with `--no-rules-file`. */
  readonly rulesFile?: string | false;
}

export interface ApplyingOptions {
  readonly maxWait?: number;
  readonly preserveUnderName?: string;
}

interface SharedOptions extends ProjectOptions, ResolvingOptions, ApplyingOptions, OpeningOptions {
  readonly into?: string;
  readonly preview: boolean;
  readonly database?: string;
  readonly sourceLsn?: string;
  readonly targetLsn?: string;
}

interface MergeOptions extends SharedOptions {
  readonly rule: readonly string[];
  readonly undo: boolean;
  readonly fastForward: boolean;
  readonly schemaOnly: boolean;
}

interface CherryPickOptions extends SharedOptions {
  readonly table: readonly string[];
  readonly key: readonly string[];
  readonly where?: string;
}

const MERGE_HELP: CommandHelp = {
  notes: `
Schema and row changes that only the source branch made are applied to the
target branch. Rows are merged column by column. A conflict occurs when both
branches changed the same value or object, or when one branch deleted something
that the other changed. If any conflict is unresolved, the conflicts are listed
and nothing is merged.

Use --rule to resolve the conflicts in a column, --resolve for a single
conflict, and --ours or --theirs for all remaining conflicts. Resolutions are
remembered until the merge is complete.

Rules for a value that both branches changed (TABLE.COLUMN=RULE):

  greatest  keep the greater value
  least     keep the smaller value
  sum       add the changes of both branches
  coalesce  keep the target value, or the source value if the target is NULL
  json      merge JSON objects key by key
  ours      keep the target value
  theirs    keep the source value

Rules for rows that both branches inserted:

  TABLE.KEY=renumber  give the new rows of the source branch new keys
  TABLE=once          count identical changes of both branches as one

Rules are also read from the file ${RULES_FILE} in the current directory
or a parent, one per line. --rule overrides the file.

If the target branch has no changes of its own, --fast-forward can merge any
change, in a time that does not depend on its size. It restarts the compute of
the target branch, and keeps the previous state as a backup branch. The target
keeps its connection strings and passwords.`,
  examples: [
    'strata branches merge dev --preview',
    'strata branches merge dev --resolve 5d0c1f29ab=theirs --resolve \'93b2e07c44="Ann"\'',
    'strata branches merge dev --into main --rule orders.updated_at=greatest --rule posts.likes=sum',
    'strata branches merge dev --rule orders.id=renumber --source-lsn 0/1A2B3C8',
    'strata branches merge dev --max-wait 100ms --preserve-under-name before-dev',
    'strata branches merge dev --fast-forward',
    'strata branches merge dev --undo',
  ],
};

const CHERRY_PICK_HELP: CommandHelp = {
  notes: `
The schema and all other rows are not changed. Write a multicolumn key as
comma-separated values or as a JSON array.`,
  examples: [
    'strata branches cherry-pick dev --table prices',
    'strata branches cherry-pick dev --table customers --key 7 --key 12 --into main',
    'strata branches cherry-pick dev --table prices --where "region = \'eu\'"',
    'strata branches cherry-pick dev --table authors --key \'["Smith, J."]\'',
  ],
};

export const RULE_OPTION: [string, string, typeof collect, string[]] = [
  '--rule <table.column=rule>',
  'rule for a column value that both branches changed (repeatable)',
  collect,
  [],
];

export function mergeCommand(context: CliContext): Command {
  const command = projectCommand(
    'merge',
    'merge the schema and row changes of a branch into another branch',
    MERGE_HELP,
  );
  return withRisks(withSharedOptions(command, 'all databases together'), 'confirm_unverified')
    .option(...RULE_OPTION)
    .option('--fast-forward', 'replace the contents of a target branch that has no changes of its own', false)
    .option('--schema-only', 'merge no rows into a sharded target branch', false)
    .option('--undo', 'undo the last merge, keeping the changes made since', false)
    .action(async (wanted: string, options: MergeOptions) => {
      const rules = Object.fromEntries(options.rule.map(parseRule));
      await merge(context, wanted, options, {
        rules,
        ...(options.schemaOnly && { schema_only: true }),
        ...(options.undo ? { undo: true } : options.fastForward ? { fast_forward: true } : {}),
      });
    });
}

export function cherryPickCommand(context: CliContext): Command {
  const command = projectCommand(
    'cherry-pick',
    'merge selected tables or rows of a branch into another branch',
    CHERRY_PICK_HELP,
  );
  return withSharedOptions(command, 'the only database')
    .option('--table <name>', 'table to merge, as name or schema.name (repeatable)', collect, [])
    .option('--key <value>', 'merge only the row with this key (repeatable)', collect, [])
    .option('--where <condition>', 'merge only rows that match this SQL condition')
    .action(async (wanted: string, options: CherryPickOptions) => {
      if (options.table.length === 0)
        throw new CliError('--table is required: specify the table to cherry-pick from', 2);
      if ((options.key.length > 0 || options.where !== undefined) && options.table.length > 1) {
        throw new CliError('--key and --where require a single --table: cherry-pick each table separately', 2);
      }
      const keys = {
        ...(options.key.length === 0 ? {} : { keys: options.key.map(parseKey) }),
        ...(options.where === undefined ? {} : { where: options.where }),
      };
      await merge(context, wanted, options, { cherry_pick: options.table.map((table) => ({ table, ...keys })) });
    });
}

export function parseKey(text: string): string[] {
  try {
    const values = parseExactly(text);
    if (Array.isArray(values) && values.every((value) => typeof value !== 'object')) return values.map(String);
  } catch {
    // The text is not valid JSON, so treat it as a comma-separated list.
  }
  return text.split(',');
}

/**
 * Parses JSON, but returns numbers as their source text, because JavaScript numbers have only 16 significant digits.
 */
function parseExactly(json: string): unknown {
  const asWritten = (_key: string, value: unknown, of?: { readonly source: string }): unknown =>
    typeof value === 'number' ? of!.source : value;
  return JSON.parse(json, asWritten);
}

function withSharedOptions(command: Command, defaultDatabase: string): Command {
  command
    .argument('<branch>', 'name or ID of the source branch')
    .option('--into <branch>', 'name or ID of the target branch (default: the parent of the source branch)')
    .option('--preview', 'show the changes without applying them', false);
  withResolvingOptions(command)
    .option('--source-lsn <lsn>', 'fail if the source branch has changed since this LSN, which --preview prints')
    .option('--target-lsn <lsn>', 'fail if the target branch has changed since this LSN, which --preview prints');
  return withOpening(withApplyingOptions(command)).option(
    '--database <name>',
    `database to merge (default: ${defaultDatabase})`,
  );
}

export function withResolvingOptions(command: Command): Command {
  return command
    .option(
      '--resolve <id=side>',
      'resolve the conflict with this ID using ours (target), theirs (source) or a JSON value (repeatable)',
      collect,
      [],
    )
    .option(
      '--rules-file <file>',
      `read merge rules from this file (default: ${RULES_FILE} in the current directory or a parent)`,
    )
    .option('--no-rules-file', 'do not read merge rules from a file')
    .option('--ours', 'resolve conflicts in favour of the target branch', false)
    .option('--theirs', 'resolve conflicts in favour of the source branch', false);
}

export function withApplyingOptions(command: Command): Command {
  return command
    .option('--max-wait <time>', 'fail rather than block a client for longer than this, such as 100ms or 2s', parseWait)
    .option(
      '--preserve-under-name <name>',
      'keep the previous state of the target branch as a new branch with this name',
    );
}

export function resolutionsOf(options: ResolvingOptions): Pick<MergeBody, 'resolve' | 'prefer'> {
  if (options.ours && options.theirs) throw new CliError('--ours and --theirs cannot be used together', 2);
  return {
    ...(options.resolve.length === 0 ? {} : { resolve: Object.fromEntries(options.resolve.map(parseResolution)) }),
    ...(options.ours ? { prefer: 'ours' } : options.theirs ? { prefer: 'theirs' } : {}),
  };
}

export function collect(value: string, before: readonly string[]): string[] {
  return [...before, value];
}

async function merge(
  context: CliContext,
  wanted: string,
  options: SharedOptions,
  more: Partial<MergeBody>,
): Promise<void> {
  const resolutions = resolutionsOf(options);
  // When undoing a merge, ignore the default rules file and use only an explicit `--rules-file`. A rule such as
  // `theirs` would discard writes made after the merge.
  const { rulesFile: named = 'undo' in more ? false : undefined } = options;
  const file =
    named === false || 'fast_forward' in more ? undefined : readRulesFile(context.directory ?? process.cwd(), named);
  const { api, project } = await openProject(context, options);
  const branch = await findBranch(api, project, wanted);
  const into = options.into === undefined ? branch.parent_id : (await findBranch(api, project, options.into)).id;
  if (into === undefined)
    throw new CliError(`branch ${branch.name} has no parent: specify the target branch with --into`, 2);
  const target = await findBranch(api, project, into);
  const body: MergeBody = {
    ...{ source_branch_id: branch.id, preview: options.preview, open: options.open, ...more },
    ...(options.database === undefined ? {} : { db_name: options.database }),
    ...{ source_lsn: options.sourceLsn, lsn: options.targetLsn },
    ...{ max_wait_ms: options.maxWait, preserve_under_name: options.preserveUnderName },
    ...(file && { default_rules: file.rules }),
    ...resolutions,
  };
  const verb = 'undo' in more ? 'undo' : 'cherry_pick' in more ? 'cherryPick' : 'merge';
  const told = { from: branch.name, into: target.name, verb, ...options } as const;
  const fileNotes =
    file === undefined ? [] : [`read ${formatCount(Object.keys(file.rules).length, 'rule')} from ${file.path}`];
  const merged = await api
    .request('POST /projects/:project/branches/:branch/merge', {
      ...branchParams(target),
      body: { merge: body },
    })
    .catch((error: unknown) => {
      throw reportConflicts(context, options, told, error, fileNotes);
    });
  const answer = { ...merged, notes: [...fileNotes, ...merged.notes] };
  show(context, options, answer, () => textOf(answer, told));
}

/** Prints the conflicts that the error response of a rejected merge lists. Returns the error to throw. */
export function reportConflicts(
  context: CliContext,
  options: ProjectOptions,
  told: MergeLabels,
  error: unknown,
  fileNotes: readonly string[] = [],
): unknown {
  if (!(error instanceof CliError)) return error;
  const refused = error.answer as Partial<MergeAnswer> | undefined;
  if (refused?.conflicts === undefined) {
    for (const note of fileNotes) context.printError(note);
    if (refused?.can_fast_forward) error.message += `: ${fastForwardHint(told.into)}`;
    return error;
  }
  const notes = [...fileNotes, ...(refused.notes ?? [])];
  const lines = [conflictsText({ ...refused, conflicts: refused.conflicts }), ...notes];
  if (options.output === 'json') {
    show(context, options, { ...refused, notes }, () => '');
    context.printError(lines.join('\n'));
    return error;
  }
  context.printError([CONFLICTS_HEADING, ...lines].join('\n'));
  const count = formatCount(refused.conflict_count ?? refused.conflicts.length, 'conflict');
  const outcome = `nothing was ${told.verb === 'revert' ? 'reverted' : 'merged'}`;
  return new CliError(`${count}: ${outcome}; ${resolutionHint(refused, told)}`, 1, { cause: error });
}

/** Parses a duration. The default unit is milliseconds, as for Postgres timeouts. */
export function parseWait(text: string): number {
  const [, count, unit = 'ms'] = /^(\d{1,9}(?:\.\d+)?) ?(ms|s|min)?$/i.exec(text.trim()) ?? [];
  const ms = Math.round(Number(count) * { ms: 1, s: 1000, min: 60_000 }[unit.toLowerCase() as 'ms']);
  if (ms >= MERGE_WAIT_MS_MIN) return ms;
  throw new InvalidArgumentError(`It must be a duration of ${MERGE_WAIT_MS_MIN}ms or more, in ms, s or min.`);
}

function parseResolution(text: string): [string, Resolution] {
  const [, id, side] = /^([0-9a-f]+)=(.+)$/s.exec(text) ?? [];
  const invalid = `invalid --resolve ${JSON.stringify(text)}`;
  if (id === undefined) {
    const hint = 'use the ID at the start of a line in the list of conflicts, then a side, as in 5d0c1f29ab=theirs';
    throw new CliError(`${invalid}: ${hint}`, 2);
  }
  if (side === 'ours' || side === 'theirs') return [id, { take: side }];
  try {
    const value = parseExactly(side!);
    return [id, { value: value === null || typeof value === 'string' ? value : side!.trim() }];
  } catch {
    const hint = `use ${id}=ours, ${id}=theirs or a JSON value ('${id}="text"', ${id}=12, ${id}=null)`;
    throw new CliError(`${invalid}: ${hint}`, 2);
  }
}
