/** What the commands for masked branches share: checking a rules file, and describing the state of a branch. */
import { resolve } from 'node:path';
import { flagsOf } from '../../api/access/risks.ts';
import { exposureRisks, firstProblems } from '../../api/v2/masks/problems.ts';
import type { BranchParams } from '../../api/v2/client-helpers.ts';
import type { Masking, MaskProblem, MaskRun, MaskWarning } from '../../api/v2/masks/masks.ts';
import type { Project } from '../../api/v2/projects.ts';
import { CliError, unlessNotFound } from '../../base/cli-error.ts';
import { formatAgo, formatCount, quoteForShell } from '../../base/format.ts';
import type { CliContext } from '../client/context.ts';
import type { PlatformClient } from '../client/platform.ts';
import { readTextFile } from '../client/text-file.ts';
import type { RulesFile } from '../../api/client/rules-file.ts';

export function pathIn({ directory = process.cwd() }: CliContext, path: string): string {
  return resolve(directory, path);
}

export async function readRules(context: CliContext, path: string, { skipsBadRules = false } = {}): Promise<RulesFile> {
  const next = `draft one with "strata masks suggest --file ${quoteForShell(path)}"`;
  const text = readTextFile(pathIn(context, path), `the rules file ${path}`, next);
  return new (await import('../../api/client/rules-file.ts')).RulesFile(path, text, { skipsBadRules });
}

interface CheckOptions {
  /** Selects the problems that do not matter. */
  readonly isIgnored?: (problem: MaskProblem) => boolean;
  /** If set, the rules are also tried on a sample. */
  readonly onSampled?: (problems: readonly MaskProblem[], warnings: readonly MaskWarning[]) => void;
}

/** Throws unless the rules fit the source branch. */
export async function checkRules(
  api: PlatformClient,
  source: BranchParams & { readonly name: string },
  file: RulesFile,
  { isIgnored = () => false, onSampled }: CheckOptions = {},
): Promise<void> {
  const { project, branch, name } = source;
  const route = 'POST /projects/:project/branches/:branch/masks/check';
  const query = { sample: onSampled !== undefined };
  const answer = await api.request(route, { project, branch, query, body: { rules: file.document } });
  const problems = answer.problems.filter((problem) => !isIgnored(problem) && !file.isOfBadRule(problem));
  onSampled?.(problems, answer.warnings ?? []);
  const exposures = answer.warnings?.filter(({ accepted }) => accepted === false) ?? [];
  const described = [...file.mistakes, ...[...problems, ...exposures].map((problem) => file.describe(problem))];
  if (described.length === 0) return;
  const suggest = `strata masks suggest ${quoteForShell(name)} --file ${quoteForShell(file.path)}`;
  const flags = flagsOf(exposureRisks(exposures));
  const lines = [
    `${file.path} has ${formatCount(described.length, 'problem')} with branch ${name}`,
    ...firstProblems(described),
    ...(problems.some(({ kind }) => kind === 'missing') ? [`to draft the missing rules, run: ${suggest}`] : []),
    ...(flags.length > 0 ? [`to accept that real values are copied, add ${flags.map(quoteForShell).join(' ')}`] : []),
  ];
  const message = printable(lines.join('\n'));
  throw file.mistakes.length > 0 ? new CliError(message, 2) : new CliError(message, 1, { code: 'CONFLICT' });
}

export async function listMasked(api: PlatformClient, project: Project): Promise<readonly Masking[]> {
  return (await api.request('GET /projects/:project/masked_branches', { project: project.id })).masked_branches;
}

/** Lists the masked branches of all projects, for `strata status`. A project can be deleted meanwhile. */
export async function readMasked(api: PlatformClient, projects: readonly Project[]): Promise<Masking[]> {
  const lists = await Promise.all(projects.map((project) => listMasked(api, project).catch(unlessNotFound)));
  return lists.flatMap((list) => list ?? []);
}

export function maskedFields(masked: readonly Masking[], nowMs: number): (readonly [string, string])[] {
  return masked.map((each) => {
    const hint = each.state === 'stopped' ? ': see "strata masks status"' : '';
    return ['masked', `${each.branch_name}: ${describeMasking(each, nowMs)}${hint}`];
  });
}

/** Returns one line about the age of a masked branch's data and its refreshes. */
export function describeMasking(masking: Masking, nowMs: number): string {
  const { data_as_of: asOf, state, refresh_interval_seconds: seconds } = masking;
  return [
    asOf === undefined ? 'no data yet' : `data from ${formatAgo(asOf, nowMs)}`,
    seconds === null ? 'no schedule' : `refreshed every ${formatInterval(seconds)}`,
    ...(state === 'ready' ? [] : [state === 'stopped' ? 'THE LAST REFRESH FAILED' : state]),
  ].join(', ');
}

export function runFields(run: MaskRun): (readonly [string, string])[] {
  const [written, deleted] = [run.written_rows, run.deleted_rows].map((count) => count.toLocaleString('en'));
  const rows = { copy: `${written} copied`, changes: `${written} written, ${deleted} removed`, none: 'no changes' };
  return [
    ...(run.copy_reason === undefined ? [] : [['full copy', printable(run.copy_reason)] as const]),
    ['rows', rows[run.method]],
    ...(run.method === 'changes' && run.schema_changed ? [['schema', 'changed'] as const] : []),
    ...run.notes.map((note) => ['note', printable(note)] as const),
  ];
}

/**
 * Returns advice on how to continue if a refresh failed because a column has no masking rule, or else an empty string.
 */
export function adviceOn({ branch_name: name, source_branch_name: source }: Masking, error: string): string {
  if (source === undefined || !/\bno (masking )?rules?\b/.test(error)) return '';
  return (
    `\nto continue, add the missing rules to your file, review them, remove those of dropped or renamed columns, ` +
    `and refresh with the file:` +
    `\n  strata masks suggest ${quoteForShell(source)} --file FILE` +
    `\n  strata branches refresh ${quoteForShell(name)} --rules FILE`
  );
}

/** Escapes the characters with which the name of a table or column could control the terminal. */
export function printable(text: string): string {
  return text.replace(
    /[^\P{Cc}\n]|\p{Bidi_Control}/gu,
    (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/** Uses the largest unit that divides the interval, so that 90 minutes do not appear as 1 hour. */
function formatInterval(seconds: number): string {
  const [unit, size] = (
    [
      ['day', 86_400],
      ['hour', 3600],
      ['minute', 60],
      ['second', 1],
    ] as const
  ).find(([, each]) => seconds % each === 0)!;
  return formatCount(seconds / size, unit);
}
