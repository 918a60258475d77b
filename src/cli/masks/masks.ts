/** `strata masks suggest | check | preview | rules | status | schedule | purge`. */
import { existsSync, statSync, writeFileSync } from 'node:fs';
import { Command } from 'commander';
import { parseRules } from '../../api/masks/rules-document.ts';
import { lookUpMaskedAncestor } from '../../api/client/lookup.ts';
import { byImportance } from '../../api/masks/suggestions.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { Branch } from '../../api/v2/branches.ts';
import type { Masking } from '../../api/v2/masks/masks.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatFields, quoteForShell } from '../../base/format.ts';
import { branchCommand, type BranchOptions, openBranch } from '../client/branch-scope.ts';
import { type CliContext, openProject, projectCommand, type ProjectOptions, show } from '../client/context.ts';
import { withRisks } from '../client/consent.ts';
import { findBranch } from '../client/entities.ts';
import type { CommandHelp } from '../client/help.ts';
import { timeMs } from '../client/numbers.ts';
import { describeDraft } from './draft.ts';
import { adviceOn, checkRules, describeMasking, listMasked, pathIn, printable, readRules } from './masking.ts';
import { previewCommand } from './preview.ts';
import { purgeCommand } from './purge.ts';

const SUGGEST_HELP: CommandHelp = {
  notes: `
Guesses a rule for each column from its name, its type, its constraints and a
sample of its values, and lists the decisions that remain, by importance. The
file can quote sampled codes and keys that consist of known words, constants of
the schema, and a column's most common digit or boolean, but no other sampled
value. Review every rule before you use the file, and keep it in git.

A developer gets rules only for the new columns of the branch, to propose with
"strata merge-requests create --masking-rules".`,
  examples: ['strata masks suggest main --file masks.yaml', 'strata masks suggest ada-dev --file new-rules.yaml'],
};
const RULES_HELP: CommandHelp = {
  notes: `
The rules include those that merge requests have added. Comments and anchors of
the original file are not stored.`,
  examples: ['strata masks rules safe --file masks.yaml'],
};
const CHECK_HELP: CommandHelp = {
  notes: `
Masks a sample of each table, and tries it against the table's types,
constraints and indexes. Also fails for a rule that is marked for review, and
for a kept column that contains values which are masked elsewhere, unless a
masked branch or --accept-exposed has accepted that column.`,
  examples: ['strata masks check masks.yaml'],
};

interface SuggestOptions extends ProjectOptions {
  readonly file?: string;
  readonly reference?: string;
}

export function masksCommand(context: CliContext): Command {
  return new Command('masks')
    .description('draft and check masking rules, and monitor masked branches')
    .addCommand(suggestCommand(context))
    .addCommand(checkCommand(context))
    .addCommand(previewCommand(context))
    .addCommand(rulesCommand(context))
    .addCommand(statusCommand(context))
    .addCommand(scheduleCommand(context))
    .addCommand(purgeCommand(context))
    .addHelpText('after', '\nExample:\n  $ strata masks suggest --file masks.yaml');
}

function suggestCommand(context: CliContext): Command {
  return projectCommand('suggest', 'draft masking rules for the columns of a branch', SUGGEST_HELP)
    .argument('[branch]', 'name or ID of the source branch (default: the default branch)')
    .option('--file <path>', 'write this rules file, or add only the missing rules to it (default: standard output)')
    .option('--reference <name>', 'keep the values of this project or branch, which has only migrations and seeds')
    .action(async (branch: string | undefined, { file: path, ...options }: SuggestOptions) => {
      const target = path === undefined ? undefined : pathIn(context, path);
      const existing =
        target !== undefined && existsSync(target) && statSync(target).size > 0
          ? await readRules(context, path!)
          : undefined;
      if (existing?.text.includes('\uFFFD') === true) {
        throw new CliError(`cannot update ${path}, because it is not valid UTF-8: save it as UTF-8`, 2);
      }
      const { api, params } = await openBranch(context, { ...options, branch });
      const reference = options.reference ?? (existing && parseRules(existing.document).reference);
      const route = 'GET /projects/:project/branches/:branch/masks/suggestions';
      const draft = await api.request(route, { ...params, query: { reference } });
      const { draftRules } = await import('../../api/client/rules-draft.ts');
      const { text, added } = draftRules(draft.tables, /\.json$/i.test(path ?? ''), existing, reference);
      if (target === undefined) return show(context, options, draft, () => text.trimEnd());
      if (text !== existing?.text) writeFileSync(target, text);
      const result = { file: path, added, decisions: byImportance(added) };
      show(context, options, result, () => printable(describeDraft(path!, added, existing === undefined)));
    });
}

function checkCommand(context: CliContext): Command {
  const command = branchCommand('check', 'try a rules file on the schema and a sample of a branch', CHECK_HELP);
  return withRisks(command, 'accept_exposed')
    .argument('<file>', 'path of the rules file')
    .action(async (path: string, options: BranchOptions) => {
      const file = await readRules(context, path, { skipsBadRules: true });
      const { api, params, branch } = await openBranch(context, options).catch((error: unknown) => {
        for (const mistake of file.mistakes) context.printError(printable(mistake));
        throw error;
      });
      await checkRules(api, { ...params, name: branch.name }, file, {
        onSampled: (problems, warnings) => {
          const harmless = warnings.filter(({ accepted }) => accepted !== false);
          for (const warning of harmless) context.printError(printable(`warning: ${file.describe(warning)}`));
          const hasFailed = problems.length > 0 || harmless.length < warnings.length;
          if (file.mistakes.length > 0 || (hasFailed && options.output !== 'json')) return;
          show(
            context,
            options,
            { problems, warnings },
            () => `${path} has a usable rule for every column of ${branch.name}`,
          );
        },
      });
    });
}

function rulesCommand(context: CliContext): Command {
  return projectCommand('rules', 'print the current rules of a masked branch as a rules file', RULES_HELP)
    .argument('<branch>', 'name or ID of the masked branch')
    .option('--file <path>', 'write this new file, as JSON if it ends with .json (default: standard output)')
    .action(async (branch: string, { file: path, ...options }: ProjectOptions & { readonly file?: string }) => {
      const target = path === undefined ? undefined : pathIn(context, path);
      if (target !== undefined && existsSync(target) && statSync(target).size > 0) {
        throw new CliError(`${path} exists, and would lose its comments and edits: delete it, or name another file`, 2);
      }
      const { api, params } = await openBranch(context, { ...options, branch });
      const { rules } = await api.request('GET /projects/:project/branches/:branch/masks/rules', params);
      const { rulesText } = await import('../../api/client/rules-draft.ts');
      const text = rulesText(rules, /\.json$/i.test(path ?? ''));
      if (target === undefined) return show(context, options, rules, () => text.trimEnd());
      writeFileSync(target, text);
      show(context, options, { file: path }, () => `wrote the rules of ${branch} to ${path}`);
    });
}

function statusCommand(context: CliContext): Command {
  return projectCommand('status', 'show the age of masked data, and why it is old', 'masks status safe')
    .argument('[branch]', 'name or ID of a masked branch or its child (default: all masked branches)')
    .action(async (wanted: string | undefined, options: ProjectOptions) => {
      const { api, project } = await openProject(context, options);
      const branch = wanted === undefined ? undefined : await findBranch(api, project, wanted);
      const masked = branch && (await lookUpMaskedAncestor(api, branch));
      const found = (await listMasked(api, project)).filter(
        (each) => branch === undefined || each.branch_id === masked?.id,
      );
      if (branch !== undefined && found.length === 0) {
        throw new CliError(`branch ${branch.name} is not a masked branch: omit the name to list the masked branches`);
      }
      show(
        context,
        options,
        found,
        () =>
          found.map((each) => statusOf(each, context, branch === masked ? undefined : branch)).join('\n\n') ||
          'there are no masked branches',
      );
    });
}

function scheduleCommand(context: CliContext): Command {
  return projectCommand('schedule', 'set how often a masked branch is refreshed', 'masks schedule safe --every 15m')
    .argument('<branch>', 'name or ID of the masked branch')
    .option('--every <time>', 'time between the end of a refresh and the next, such as 15m, 6h or 1d', timeMs)
    .option('--never', 'refresh only on request')
    .action(async (wanted: string, options: ProjectOptions & { readonly every?: number; readonly never?: true }) => {
      const { every: everyMs, never } = options;
      if ((everyMs === undefined) === (never === undefined)) throw new CliError('specify either --every or --never', 2);
      const { api, project } = await openProject(context, options);
      const { masking } = await api.request('PATCH /projects/:project/branches/:branch/masks', {
        ...branchParams(await findBranch(api, project, wanted)),
        body: { refresh_interval_seconds: everyMs === undefined ? null : everyMs / 1000 },
      });
      show(context, options, masking, () => statusOf(masking, context));
    });
}

/** `child` is a branch that descends from the masked branch. */
function statusOf(masking: Masking, context: CliContext, child?: Branch): string {
  const { branch_name: name, source_branch_name: source, source_lsn: lsn, error } = masking;
  const fields = formatFields([
    ['branch', name],
    ...(source === undefined ? [] : [['source', lsn === undefined ? source : `${source} at ${lsn}`] as const]),
    ['state', describeMasking(masking, context.now())],
    ...(masking.stale_reasons ?? []).map(({ message }) => ['reason', message] as const),
    ...(error === undefined ? [] : [['error', error] as const]),
    ...(child === undefined ? [] : [['child', describeChild(child, context.now())] as const]),
  ]);
  return printable(`${fields}${error === undefined ? '' : adviceOn(masking, error)}`);
}

function describeChild({ name, last_reset_at: resetAt, created_at: createdAt }: Branch, nowMs: number): string {
  const since = `${resetAt === undefined ? 'created' : 'reset'} ${formatAgo(resetAt ?? createdAt, nowMs)}`;
  return `${name} was ${since}, and gets newer data only by "strata branches reset ${quoteForShell(name)}"`;
}
