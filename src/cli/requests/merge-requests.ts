/** `strata merge-requests preview | create | update | list | show | review | approve | reject | withdraw`. */
import { isDeepStrictEqual } from 'node:util';
import { Command, InvalidArgumentError, Option } from 'commander';
import { APPLY_OUTSIDE } from '../../api/access/branch-rules.ts';
import { lookUpBranch } from '../../api/client/lookup.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { countRows, exportedScript } from '../../api/v2/client-helpers.ts';
import type { MergeAnswer, MergeRequest } from '../../api/v2/merges.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatFields, formatTable, quoteForShell } from '../../base/format.ts';
import { withRisks } from '../client/consent.ts';
import {
  type CliContext,
  openProject,
  type ProjectOptions,
  projectCommand,
  type ProjectScope,
  show,
} from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import type { CommandHelp } from '../client/help.ts';
import { parseRule, readRulesFile } from '../branches/merge-rules.ts';
import { conflictsText, type MergeLabels, terminated, textOf } from '../branches/merge-text.ts';
import {
  type ApplyingOptions,
  parseWait,
  resolutionsOf,
  type ResolvingOptions,
  RULE_OPTION,
  withApplyingOptions,
  withResolvingOptions,
} from '../branches/merge.ts';
import { withRowRisks } from '../branches/restricted-rows.ts';
import {
  type AttachingOptions,
  attachmentLines,
  readAttachments,
  rehearsalLines,
  runLines,
  withAttachingOptions,
  withDevRole,
} from './attachments.ts';

interface ReviewOptions extends ProjectOptions, ResolvingOptions {
  readonly rule: readonly string[];
  readonly database?: string;
  readonly rows: number;
  readonly interrupted?: 'repeat' | 'skip';
}

interface CreateOptions extends ProjectOptions, AttachingOptions {
  readonly title: string;
  readonly into?: string;
}

interface ApproveOptions extends ProjectOptions, ApplyingOptions {
  readonly review: string;
  readonly lockTimeout?: number;
}

const OWNERSHIP = /^(?:ALTER .* OWNER TO|CREATE SCHEMA .* AUTHORIZATION) ((?:"[^"]*")+);$/s;

const CREATE_HELP: CommandHelp = {
  notes: `
A maintainer of the project reviews the request, and approves or rejects it.
Nothing runs on the target branch before that. You can keep changing your
branch, but each change needs a new review. Attach a script if the migration
has data steps. If the target follows an outside Postgres, or masks such a
branch, the request needs a script. Without one, this prints a draft of it.`,
  examples: [
    'strata merge-requests create dev --title "Add the column orders.note"',
    'strata merge-requests create dev --into staging --title "New prices"',
    'strata merge-requests create dev --title "Backfill" --script migration.sql',
  ],
};

const PREVIEW_HELP: CommandHelp = {
  notes: `
Computes the same merge as a review. If you may not read the target, the merge
runs on its masked branch or on its schema, and the review can find conflicts
with the real rows. If the request has a script, this lists the statements that
are left to run and the masked values in them. It does not run the script.`,
  examples: ['strata merge-requests preview dev', 'strata merge-requests preview 12'],
};

const REVIEW_HELP: CommandHelp = {
  notes: `
Runs the merge on a copy of the target branch, and shows what it would change.
If no conflict is left, it prints the ID of the review, which "approve" needs.
"strata branches merge --help" describes conflicts and rules. If the request
has a script, this runs the script on the copy instead. "show" only prints it.`,
  examples: [
    'strata merge-requests review 12',
    'strata merge-requests review 12 --resolve 5d0c1f29ab=theirs --rule posts.likes=sum',
  ],
};

const APPROVE_HELP: CommandHelp = {
  notes: `
Applies exactly the reviewed change, with the options and resolutions of that
review. The approval is void if the source branch has changed since the review,
or if a change of the target branch gives the merge another result. A script
runs once. After a failure, "show" lists the statements that have run.`,
  examples: ['strata merge-requests approve 12 --review 9f86d081884c7d65'],
};

/** Characters with which the requester's SQL or data could hide or reorder text on the reviewer's terminal. */
const INVISIBLE = /[^\P{Cc}\n\t]|\p{Bidi_Control}/gu;

export function mergeRequestsCommand(context: CliContext): Command {
  return new Command('merge-requests')
    .description('request a merge into a branch that you cannot change, and review such requests')
    .addCommand(previewCommand(context))
    .addCommand(createCommand(context))
    .addCommand(updateCommand(context))
    .addCommand(listCommand(context))
    .addCommand(showCommand(context))
    .addCommand(reviewCommand(context))
    .addCommand(withRisks(withRowRisks(approveCommand(context)), 'confirm_unverified', 'accept_exposed'))
    .addCommand(
      requestCommand('reject', 'close a merge request without merging it', 'merge-requests reject 12 --reason "No"')
        .option('--reason <text>', 'explanation for the requester')
        .action(async (request: string, { reason, ...options }: ProjectOptions & { readonly reason?: string }) => {
          const { api, project } = await openProject(context, options);
          const route = 'POST /projects/:project/merge_requests/:request/reject';
          const rejected = await api.request(route, { project: project.id, request, body: { reason } });
          show(context, options, rejected.merge_request, () => `rejected merge request ${request}`);
        }),
    )
    .addCommand(
      requestCommand('withdraw', 'close a merge request of your own', 'merge-requests withdraw 12').action(
        async (request: string, options: ProjectOptions) => {
          const { api, project } = await openProject(context, options);
          const route = 'POST /projects/:project/merge_requests/:request/withdraw';
          const withdrawn = await api.request(route, { project: project.id, request });
          show(context, options, withdrawn.merge_request, () => `withdrew merge request ${request}`);
        },
      ),
    );
}

function createCommand(context: CliContext): Command {
  return withAttachingOptions(projectCommand('create', 'ask a maintainer to merge a branch', CREATE_HELP))
    .argument('<branch>', 'name or ID of the source branch')
    .requiredOption('--title <text>', 'what the merge is for')
    .option('--into <branch>', 'name or ID of the target branch (default: the parent, else the default branch)')
    .action(async (wanted: string, options: CreateOptions) => {
      const given = await readAttachments(context, options);
      const scope = await openProject(context, options);
      const { api, project } = scope;
      const source = await findBranch(api, project, wanted);
      const target = await findBranch(api, project, options.into ?? source.parent_id);
      const attached = await withDevRole(context, given, source.name);
      const body = {
        merge_request: { title: options.title, source_branch_id: source.id, branch_id: target.id, ...attached },
      };
      const { merge_request: created } = await api
        .request('POST /projects/:project/merge_requests', { project: project.id, body })
        .catch(async (error: unknown) => {
          if (!(error instanceof CliError && error.message.includes(APPLY_OUTSIDE))) throw error;
          // Add the schema changes to the error as SQL, if they can be computed. The error is still useful without
          // them, because it names a next step.
          const migration = await migrationOf(scope, source, target).catch(() => undefined);
          throw migration === undefined ? error : new CliError(`${error.message}\n\n${migration}`, 1, error);
        });
      const next = `a maintainer can review it with: ${commandOf(['review', created.number], options)}`;
      show(context, options, created, () => `${detailsOf(created, context)}\n${next}`);
    });
}

/** Returns the schema changes of `source` as SQL. After a conflict, they would be incomplete, so it returns none. */
async function migrationOf({ api, project }: ProjectScope, source: Branch, target: Branch): Promise<string> {
  const { merge_requests: open } = await api.request('GET /projects/:project/merge_requests', {
    project: project.id,
    query: { status: 'open', branch_id: source.id },
  });
  const scripted = open.find((each) => each.source_branch_id === source.id && each.script !== undefined);
  if (scripted !== undefined) return `-- Merge request ${scripted.number} of this branch already has a script.`;
  const answer = await api.request('POST /projects/:project/merge_request_previews', {
    project: project.id,
    body: { source_branch_id: source.id, branch_id: target.id },
  });
  const comment = (text: string): string => text.replaceAll(/^/gm, '-- ');
  if (answer.conflict_count > 0) {
    return visible(comment(`Strata cannot derive the SQL of this change:\n${conflictsText(answer)}`));
  }
  const { schema_statements: statements, warnings } = answer;
  const lines = [
    '-- NOT APPROVED: this is a draft for the script of a merge request (--script).',
    ...(statements.length === 0 ? ['-- No schema change can be applied.'] : []),
    '-- It has no data steps, and records no migration.',
    ...warnings.flatMap(({ kind, message }) => (kind === 'unverified' ? comment(`warning: ${message}`) : [])),
    ...withoutOwners(statements.map(terminated)),
  ];
  return visible(lines.join('\n'));
}

/**
 * Omits the statements that refer to the owners of objects. Those roles may not exist in the outside Postgres, where
 * the role that runs the migration will own the objects.
 */
function withoutOwners(statements: readonly string[]): string[] {
  const owners = statements.flatMap((statement) => OWNERSHIP.exec(statement)?.[1] ?? []);
  const isOwners = (statement: string): boolean =>
    /^(?:GRANT|REVOKE) /.test(statement) && owners.some((owner) => statement.endsWith(` ${owner};`));
  return statements.flatMap((statement) => {
    if (statement.startsWith('CREATE SCHEMA ')) return statement.replace(/ AUTHORIZATION (?:"[^"]*")+;$/, ';');
    return OWNERSHIP.test(statement) || isOwners(statement) ? [] : statement;
  });
}

function updateCommand(context: CliContext): Command {
  const description = 'replace the script or the masking rules of a merge request';
  return withAttachingOptions(requestCommand('update', description, 'merge-requests update 12 --script migration.sql'))
    .option('--no-script', 'remove the script')
    .option('--no-masking-rules', 'remove the masking rules')
    .action(async (request: string, options: ProjectOptions & AttachingOptions) => {
      const given = await readAttachments(context, options);
      if (Object.keys(given).length === 0) throw new CliError('specify --script or --masking-rules', 2);
      const { api, project, found } = await openRequest(context, request, options);
      const attached = found.script ? given : await withDevRole(context, given, found.source_branch_name);
      const { merge_request: updated } = await api.request('PATCH /projects/:project/merge_requests/:request', {
        ...{ project: project.id, request },
        body: { merge_request: attached },
      });
      show(context, options, updated, () => `updated merge request ${request}, which needs a new review`);
    });
}

function showCommand(context: CliContext): Command {
  return requestCommand('show', 'show a merge request', 'merge-requests show 12')
    .option('--sql', 'print only the script')
    .action(async (request: string, options: ProjectOptions & { readonly sql?: true }) => {
      const { found } = await openRequest(context, request, options);
      if (options.sql && found.script?.sql === undefined) {
        throw new CliError(`merge request ${request} has no script that you can read: omit --sql`);
      }
      const details = () => [detailsOf(found, context), ...attachmentLines(found).map(visible)].join('\n');
      show(context, options, found, options.sql ? () => exportedScript(found).replace(/\n$/, '') : details);
    });
}

function listCommand(context: CliContext): Command {
  return projectCommand('list', 'list merge requests, newest first', 'merge-requests list --status all')
    .argument('[branch]', 'list only the requests into or from this branch')
    .addOption(
      new Option('--status <status>', 'list only the requests with this status')
        .choices(['open', 'merged', 'approved', 'rejected', 'withdrawn', 'closed', 'all'])
        .default('open'),
    )
    .action(
      async (wanted: string | undefined, options: ProjectOptions & { status: MergeRequest['status'] | 'all' }) => {
        const { api, project } = await openProject(context, options);
        const branchId = wanted === undefined ? undefined : (await findBranch(api, project, wanted)).id;
        const status = options.status === 'all' ? undefined : options.status;
        const { merge_requests: requests } = await api.request('GET /projects/:project/merge_requests', {
          project: project.id,
          query: { status, branch_id: branchId, limit: 1000 },
        });
        const rows = requests.map((each) => [
          ...[String(each.number), each.status, each.source_branch_name, each.branch_name, each.requester.name],
          ...[formatAgo(each.created_at, context.now()), each.title],
        ]);
        show(context, options, requests, () =>
          rows.length === 0
            ? `no ${status === undefined ? '' : `${status} `}merge requests`
            : visible(formatTable(['NUMBER', 'STATUS', 'SOURCE', 'TARGET', 'REQUESTER', 'CREATED', 'TITLE'], rows)),
        );
      },
    );
}

function previewCommand(context: CliContext): Command {
  return projectCommand('preview', 'show what a merge request of your own would change', PREVIEW_HELP)
    .argument('<branch>', 'name or ID of the source branch, or the number of an open request')
    .option('--into <branch>', 'name or ID of the target branch (default: the parent, else the default branch)')
    .option('--rows <count>', 'number of changed rows to show for each table, up to 1000', parseRowCount, 10)
    .action(async (wanted: string, options: ProjectOptions & { readonly into?: string; readonly rows: number }) => {
      const { api, project } = await openProject(context, options);
      const isNumber = /^#?\d+$/.test(wanted) && !options.into && !(await lookUpBranch(api, project.id, wanted));
      const source = isNumber ? undefined : await findBranch(api, project, wanted);
      const rows = options.rows || undefined;
      const answer = await (source === undefined
        ? api.request('POST /projects/:project/merge_requests/:request/preview', {
            ...{ project: project.id, request: wanted.replace('#', '') },
            body: { rows },
          })
        : api.request('POST /projects/:project/merge_request_previews', {
            project: project.id,
            body: {
              source_branch_id: source.id,
              branch_id: (await findBranch(api, project, options.into ?? source.parent_id)).id,
              rows,
            },
          }));
      const labels = { from: source?.name ?? 'the source', into: 'the target', verb: 'merge' } as const;
      const text = textOf(answer, { ...labels, preview: true, isReview: true, isForAuthor: true });
      show(context, options, answer, () => visible([text, ...rowLines(answer)].join('\n')));
    });
}

function reviewCommand(context: CliContext): Command {
  return withResolvingOptions(
    requestCommand('review', 'preview the merge of a request, or rehearse its script', REVIEW_HELP),
  )
    .option(...RULE_OPTION)
    .option('--database <name>', 'database to merge (default: all databases together)')
    .option('--rows <count>', 'number of changed rows to show for each table, up to 1000', parseRowCount, 10)
    .addOption(
      new Option('--interrupted <choice>', 'what to do with the interrupted statement of a script').choices([
        'repeat',
        'skip',
      ]),
    )
    .action(async (request: string, options: ReviewOptions) => {
      const resolutions = resolutionsOf(options);
      const rules = Object.fromEntries(options.rule.map(parseRule));
      const { rulesFile } = options;
      const file = rulesFile === false ? undefined : readRulesFile(context.directory ?? process.cwd(), rulesFile);
      const { api, found, path } = await openRequest(context, request, options);
      const merge = { ...resolutions, rules, default_rules: file?.rules, db_name: options.database };
      const reviewed = await api.request('POST /projects/:project/merge_requests/:request/review', {
        ...path,
        body: {
          merge: { ...merge, interrupted: options.interrupted, ...(options.rows > 0 && { rows: options.rows }) },
        },
      });
      const answer = { ...reviewed, notes: [...(file ? [`read rules from ${file.path}`] : []), ...reviewed.notes] };
      const { review_id: reviewId, rehearsal } = answer;
      const lines = [
        `merge request ${found.number} by ${found.requester.name}: ${found.title}`,
        ...attachmentLines(answer.merge_request ?? found),
        ...(rehearsal === undefined
          ? [textOf(answer, { ...labelsOf(found, options), preview: true, isReview: true })]
          : [
              ...rehearsalLines(found, rehearsal, reviewed.notes),
              ...answer.warnings.map((w) => `warning: ${w.message}`),
            ]),
        ...rowLines(answer),
        ...(answer.needs_confirmation ? ['check the warnings, and add --confirm-unverified'] : []),
        ...(reviewId ? [`to approve: ${commandOf(['approve', found.number, '--review', reviewId], options)}`] : []),
      ];
      show(context, options, answer, () => visible(lines.join('\n')));
    });
}

function approveCommand(context: CliContext): Command {
  return withApplyingOptions(
    requestCommand('approve', 'apply the reviewed change of a merge request', APPROVE_HELP).requiredOption(
      '--review <id>',
      'ID of the review, which "strata merge-requests review" prints',
    ),
  )
    .option('--lock-timeout <time>', 'how long a statement of the script may wait for a lock (default: 5s)', parseWait)
    .action(async (request: string, options: ApproveOptions) => {
      const { api, found, path } = await openRequest(context, request, options);
      const body = {
        ...{ review_id: options.review, preserve_under_name: options.preserveUnderName },
        ...{ max_wait_ms: options.maxWait, lock_timeout_ms: options.lockTimeout },
      };
      const merged = await api
        .request('POST /projects/:project/merge_requests/:request/approve', { ...path, body })
        .catch(async (error: unknown) => {
          if (found.script === undefined || !(error instanceof CliError)) throw error;
          const { script } = (await openRequest(context, request, options).catch(() => ({ found }))).found;
          if (script === undefined || isDeepStrictEqual(script.run, found.script.run)) throw error;
          throw new CliError(visible([error.message, ...runLines(script)].join('\n')), 1, error);
        });
      const { script, status } = merged.merge_request;
      const text = (): string => {
        if (script === undefined) return textOf(merged, { ...labelsOf(merged.merge_request, options), preview: false });
        if (status !== 'approved') return [`ran the script on ${found.branch_name}`, ...runLines(script)].join('\n');
        const again = commandOf(['show', request, '--sql'], options);
        return `-- Approved. Apply this script to the outside Postgres server. To save it: ${again}\n${script.sql}`;
      };
      show(context, options, merged, () => visible(text()));
    });
}

function requestCommand(name: string, description: string, help: string | CommandHelp): Command {
  return projectCommand(name, description, help).argument('<number>', 'number of the merge request', (text: string) => {
    if (/^#?\d{1,9}$/.test(text)) return text.replace('#', '');
    throw new InvalidArgumentError('It must be a number from "strata merge-requests list".');
  });
}

async function openRequest(context: CliContext, request: string, options: ProjectOptions) {
  const { api, project } = await openProject(context, options);
  const path = { project: project.id, request };
  const { merge_request: found } = await api.request('GET /projects/:project/merge_requests/:request', path);
  return { api, project, found, path };
}

function parseRowCount(text: string): number {
  if (/^\d+$/.test(text) && Number(text) <= 1000) return Number(text);
  throw new InvalidArgumentError('It must be a whole number from 0 to 1000.');
}

function labelsOf(request: MergeRequest, { project }: ProjectOptions): Omit<MergeLabels, 'preview'> {
  return { from: request.source_branch_name, into: request.branch_name, verb: 'merge', project };
}

function commandOf(words: readonly (string | number)[], { project }: ProjectOptions): string {
  const all = ['strata', 'merge-requests', ...words, ...(project === undefined ? [] : ['--project', project])];
  return all.map((word) => quoteForShell(String(word))).join(' ');
}

function detailsOf(request: MergeRequest, { now }: CliContext): string {
  const { status, closed_at: closedAt, closed_by: by, reason } = request;
  const ending = `${by === undefined ? '' : ` by ${by}`}${closedAt ? ` ${formatAgo(closedAt, now())}` : ''}`;
  return visible(
    formatFields([
      ['merge request', String(request.number)],
      ['title', request.title],
      ['source', request.source_branch_name],
      ['target', request.branch_name],
      ['requested', `by ${request.requester.name} ${formatAgo(request.created_at, now())}`],
      ['status', `${status}${ending}${reason === undefined ? '' : `: ${reason}`}`],
    ]),
  );
}

/** Lists the first rows that the merge writes to each table, as JSON. */
function rowLines({ tables, db_name: only }: MergeAnswer): string[] {
  return tables.flatMap((table) => {
    const { rows = [], db_name: database, schema_name: schema, name } = table;
    if (rows.length === 0) return [];
    const part = rows.length < countRows(table) ? ` (${rows.length} of ${countRows(table)}; --rows shows more)` : '';
    return [
      `rows of ${only === undefined ? `${database}.` : ''}${schema}.${name}${part}:`,
      ...rows.map(({ change, before, after }) => {
        const versions = [before, after].flatMap((cells) => (cells === undefined ? [] : JSON.stringify(cells)));
        return `  ${change} ${versions.join(' -> ')}`;
      }),
    ];
  });
}

function visible(text: string): string {
  return text
    .replaceAll('\r\n', '\n')
    .replace(INVISIBLE, (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`);
}
