/** Reads the script and the masking rules of a merge request from files, and formats them and their results. */
import { resolve } from 'node:path';
import type { Command } from 'commander';
import { parseRules, writeRule } from '../../api/masks/rules-document.ts';
import type { MergeRequest, RequestAttachments } from '../../api/v2/merges.ts';
import type { RequestScript, ScriptRehearsal } from '../../api/v2/rehearsal/scripts.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatCount, formatTable } from '../../base/format.ts';
import type { CliContext } from '../client/context.ts';
import { readTextFile } from '../client/text-file.ts';
import { findWorktree } from '../dev/git.ts';
import { readSettings } from '../dev/settings.ts';
import { readRules } from '../masks/masking.ts';
import { oneLine } from '../rehearsal/findings.ts';
import { rehearsalText } from '../rehearsal/report-text.ts';

/** False removes an attachment. */
export interface AttachingOptions {
  readonly script?: string | false;
  readonly maskingRules?: string | false;
  readonly database?: string;
  readonly role?: string;
}

const SQL_LENGTH_MAX = 80;

export function withAttachingOptions(command: Command): Command {
  return command
    .option('--script <file>', 'SQL migration that the approval runs instead of a merge')
    .option('--database <name>', 'database in which the script runs, if there are several')
    .option('--role <name>', 'role that runs the script (default: that of "strata dev", else the database owner)')
    .option('--masking-rules <file>', 'masking rules to propose for the new columns');
}

export async function readAttachments(context: CliContext, options: AttachingOptions): Promise<RequestAttachments> {
  const { script, maskingRules: rules, database: db_name, role: role_name } = options;
  if (typeof script !== 'string' && (db_name ?? role_name) !== undefined) {
    throw new CliError('--database and --role apply to a script: add --script FILE', 2);
  }
  const read = (path: string) =>
    readTextFile(resolve(context.directory ?? process.cwd(), path), `the script ${path}`, 'specify an SQL file');
  return {
    ...(script !== undefined && { script: script === false ? null : { sql: read(script), db_name, role_name } }),
    ...(rules !== undefined && { masking_rules: rules === false ? null : (await readRules(context, rules)).document }),
  };
}

/** A script from a branch of `strata dev` runs as the role that the repository names, as it did on that branch. */
export async function withDevRole(
  context: CliContext,
  attached: RequestAttachments,
  sourceName: string,
): Promise<RequestAttachments> {
  const { script } = attached;
  if (!script || script.role_name !== undefined || !sourceName.startsWith('dev/')) return attached;
  const worktree = await findWorktree(context).catch(() => undefined);
  return { ...attached, script: { ...script, role_name: worktree && readSettings(worktree, context.printError).role } };
}

export function attachmentLines({ script, masking_rules: document }: MergeRequest): string[] {
  const rules = (document === undefined ? [] : parseRules(document).databases).flatMap(({ name: database, tables }) =>
    tables.flatMap(({ schema, name, isEmpty, columns }) => {
      const table = `  ${database}.${schema}.${name}`;
      if (isEmpty === true) return `${table}: empty`;
      return columns.map((each) => `${table}.${each.name}: ${JSON.stringify(writeRule(each.rule))}`);
    }),
  );
  return [
    ...(script === undefined ? [] : ['', ...scriptLines(script)]),
    ...(script?.run === undefined ? [] : ['', ...runLines(script)]),
    ...(rules.length === 0 ? [] : ['', 'proposed masking rules:', ...rules]),
  ];
}

/** Says which statements have run on the target. */
export function runLines({ run, statements = [], statement_count: count }: RequestScript): string[] {
  if (run === undefined) return [];
  const rows = statements.map(({ number, line, status, sql }) => [
    ...[String(number), String(line), status === 'pending' ? 'not applied' : status],
    oneLine(sql).slice(0, SQL_LENGTH_MAX),
  ]);
  const error = run.error ?? 'only maintainers can see the error';
  return [
    `applied ${run.applied_count} of ${formatCount(count, 'statement')}`,
    ...(run.applied_count < count && rows.length > 0 ? [formatTable(['NUMBER', 'LINE', 'STATUS', 'SQL'], rows)] : []),
    ...(run.failed_statement === undefined ? [] : [`statement ${run.failed_statement} failed: ${error}`]),
    `the point before the script is LSN ${run.before_lsn} (${run.started_at})`,
  ];
}

export function rehearsalLines(request: MergeRequest, rehearsal: ScriptRehearsal, notes: readonly string[]): string[] {
  const { recording, schema, rows, steps, problems } = rehearsal;
  const ranges = steps.map(({ first, last }) => (first === last ? first : `${first}-${last}`));
  // The row diff does not compare new columns, so it omits a backfill.
  const writes = recording.statements.flatMap(({ number, command }) => {
    const count = /^(?:INSERT \d+|UPDATE|DELETE|MERGE|COPY) (\d+)$/.exec(command)?.[1];
    return count === undefined ? [] : `Statement ${number} affected ${formatCount(Number(count), 'row')}.`;
  });
  const next = `attach a corrected script with "strata merge-requests update ${request.number} --script FILE"`;
  return [
    '',
    rehearsalText({ ...recording, parent: request.branch_name, exit_code: 0, schema, rows, failures: problems }),
    ...writes,
    ...(steps.length > 1 ? [`These statements commit separately: ${ranges.join(', ')}.`] : []),
    ...notes.map((note) => `note: ${oneLine(note)}`),
    ...problems.map((problem) => `problem: ${oneLine(problem)}`),
    problems.length === 0 ? 'The script makes the requested schema change.' : `This cannot be approved: ${next}`,
  ];
}

function scriptLines({ sql, db_name: database, role_name: role, statement_count: count }: RequestScript): string[] {
  const lines = sql?.trimEnd().split('\n') ?? [];
  return [
    `script of ${formatCount(count, 'statement')}, for role ${role} in database ${database}`,
    ...lines.map((line, at) => `${String(at + 1).padStart(4)} | ${line}`),
  ];
}
