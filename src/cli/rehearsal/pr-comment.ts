/**
 * `strata pr-comment`: posts a file as a comment on the pull request of a GitHub Actions or GitLab CI job. A later run
 * updates that comment, which it recognizes by its first line and its author.
 */
import { readFile } from 'node:fs/promises';
import type { IncomingHttpHeaders } from 'node:http';
import { text as readText } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { Command } from 'commander';
import { CliError } from '../../base/cli-error.ts';
import { formatDuration } from '../../base/format.ts';
import type { CliContext } from '../client/context.ts';
import { helpText } from '../client/help.ts';
import { openRequest } from '../client/http-request.ts';
import { oneLine } from './findings.ts';

/** The comments of one pull request, in the API of GitHub or GitLab. */
interface Thread {
  readonly apiUrl: string;
  readonly tokenVariable: string;
  readonly commit: string | undefined;
  readonly path: string;
  /** Returns the method and the path of the request that updates a comment. */
  update(id: number): readonly [method: string, path: string];
}

/** GitHub calls the author `user`. */
interface Comment {
  readonly id: number;
  readonly body?: string;
  readonly user?: { readonly id: number; readonly type: string } | null;
  readonly author?: { readonly id: number };
}

const PAGE_SIZE = 100;
const TIMEOUT_MS = 30_000;
/** The most time that the command waits for rate limits, in all. */
const PAUSES_MS_MAX = 600_000;
/** GitHub asks for this pause, doubled each time, if a response does not say how long its rate limit lasts. */
const DEFAULT_PAUSE_MS = 60_000;
const PAUSE_MS_MIN = 1000;

const HELP = {
  notes: `
In GitHub Actions, set GITHUB_TOKEN to the job's token, with the permission
"pull-requests: write". In GitLab CI, set GITLAB_TOKEN to a project access
token with the scope "api". The command waits up to ten minutes for a rate
limit to end.`,
  examples: ['strata pr-comment comment.md'],
};

export function prCommentCommand(context: CliContext): Command {
  return new Command('pr-comment')
    .description('post or update a comment on the pull request of a GitHub Actions or GitLab CI job')
    .argument('<file>', 'Markdown file with the comment')
    .option('--key <key>', 'name that tells this comment from others on the same pull request', 'rehearsal')
    .addHelpText('after', helpText(HELP))
    .action(async (file: string, { key }: { readonly key: string }) => {
      const { environment } = context;
      const thread = await threadOf(environment);
      const text = legacyHookDecode(await readFile(file)).trimEnd();
      if (text === '') throw new CliError(`${file} is empty: see the error of the command that writes it`);
      const marker = `<!-- strata:${Buffer.from(key).toString('hex')} -->`;
      const body = [marker, text, ...(thread.commit ? [`Commit ${thread.commit}`] : [])].join('\n\n');
      const send = sender(context, thread, required(environment, thread.tokenVariable));
      const id = await findComment(send, thread, marker);
      await send(...(id === undefined ? (['POST', thread.path] as const) : thread.update(id)), { body });
      context.print(id === undefined ? 'created the comment' : 'updated the comment');
    });
}

async function threadOf(environment: NodeJS.ProcessEnv): Promise<Thread> {
  const variable = (name: string) => required(environment, name);
  if (environment['CI_MERGE_REQUEST_IID']) {
    const project = `/projects/${variable('CI_MERGE_REQUEST_PROJECT_ID')}`;
    const path = `${project}/merge_requests/${variable('CI_MERGE_REQUEST_IID')}/notes`;
    const commit = environment['CI_MERGE_REQUEST_SOURCE_BRANCH_SHA'] || environment['CI_COMMIT_SHA'];
    const update = (id: number) => ['PUT', `${path}/${id}`] as const;
    return { apiUrl: variable('CI_API_V4_URL'), tokenVariable: 'GITLAB_TOKEN', commit, path, update };
  }
  const eventFile = environment['GITHUB_EVENT_PATH'];
  const { pull_request: request } = JSON.parse(eventFile ? await readFile(eventFile, 'utf8') : '{}') as {
    readonly pull_request?: { readonly number: number; readonly head: { readonly sha: string } };
  };
  if (request === undefined) {
    throw new CliError('no pull request was found: run this command in a pull_request job or a merge request pipeline');
  }
  const issues = `/repos/${variable('GITHUB_REPOSITORY')}/issues`;
  return {
    apiUrl: variable('GITHUB_API_URL'),
    tokenVariable: 'GITHUB_TOKEN',
    commit: request.head.sha,
    path: `${issues}/${request.number}/comments`,
    update: (id) => ['PATCH', `${issues}/comments/${id}`],
  };
}

type Send = (method: string, path: string, body?: object) => Promise<unknown>;

async function findComment(send: Send, thread: Thread, marker: string): Promise<number | undefined> {
  // The token of a GitHub Actions job belongs to a bot, and may not read its own account.
  const self = (await send('GET', '/user').catch((error: unknown) => {
    if (error instanceof CliError && error.code === 'FORBIDDEN') return undefined;
    throw error;
  })) as { readonly id: number } | undefined;
  const isOwn = ({ user, author }: Comment) => (self ? (user ?? author)?.id === self.id : user?.type === 'Bot');
  for (let page = 1; ; page++) {
    const comments = (await send('GET', `${thread.path}?per_page=${PAGE_SIZE}&page=${page}`)) as readonly Comment[];
    const found = comments.find((comment) => comment.body?.startsWith(marker) && isOwn(comment));
    if (found !== undefined || comments.length < PAGE_SIZE) return found?.id;
  }
}

function sender(context: CliContext, { apiUrl, tokenVariable }: Thread, token: string): Send {
  let pausedMs = 0;
  return async (method, path, body) => {
    const url = `${apiUrl}${path}`;
    for (let attempt = 0; ; attempt++) {
      const response = await openRequest(url, {
        method,
        headers: { authorization: `Bearer ${token}`, 'content-type': 'application/json', 'user-agent': 'strata' },
        ...(body && { body: JSON.stringify(body) }),
        signal: AbortSignal.timeout(TIMEOUT_MS),
      });
      const [status, text] = [response.statusCode ?? 0, await readText(response)];
      if (status < 300) return JSON.parse(text) as unknown;
      const problem = `${method} ${url} failed with HTTP ${status} (${oneLine(text).slice(0, 200)})`;
      const pauseMs = rateLimitMs({ status, headers: response.headers, text }, attempt, Date.now());
      if (pauseMs === undefined) {
        const next = [401, 403, 404].includes(status) ? `: check that ${tokenVariable} may write comments` : '';
        throw new CliError(`${problem}${next}`, 1, { code: status === 403 ? 'FORBIDDEN' : 'FAILED' });
      }
      const limit = `the rate limit lasts ${formatDuration(pauseMs)}`;
      if ((pausedMs += pauseMs) > PAUSES_MS_MAX) throw new CliError(`${problem}: ${limit}, so run the job again later`);
      context.printError(`waiting, because ${limit}`);
      await sleep(pauseMs);
    }
  };
}

/** Returns how long to wait, or undefined if the response is no rate limit. GitHub also uses status 403 for one. */
export function rateLimitMs(
  { status, headers, text }: { readonly status: number; readonly headers: IncomingHttpHeaders; readonly text: string },
  attempt: number,
  nowMs: number,
): number | undefined {
  const after = headers['retry-after'];
  const isUsedUp = (headers['x-ratelimit-remaining'] ?? headers['ratelimit-remaining']) === '0';
  if (status !== 429 && !(status === 403 && (after !== undefined || isUsedUp || /rate limit/i.test(text)))) {
    return undefined;
  }
  const resetMs = isUsedUp ? 1000 * Number(headers['x-ratelimit-reset'] ?? headers['ratelimit-reset']) : NaN;
  const asked = [1000 * Number(after), Date.parse(after ?? '') - nowMs, resetMs - nowMs].find(Number.isFinite);
  return Math.max(asked ?? DEFAULT_PAUSE_MS * 2 ** attempt, PAUSE_MS_MIN * 2 ** attempt);
}

function required(environment: NodeJS.ProcessEnv, name: string): string {
  const value = environment[name]?.trim();
  if (value) return value;
  throw new CliError(`the variable ${name} is not set: see "strata pr-comment --help"`, 2);
}
