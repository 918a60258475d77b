/**
 * `GET /logs/:log` returns the log of a Strata process or of an endpoint's Postgres, formatted as by `strata logs`.
 * With `follow`, it streams new lines. An endpoint's log belongs to its branch. The other logs cover all projects, so
 * only admins can read them.
 *
 * Strata's processes log no secrets. Postgres logs failed statements, which may contain a password, so passwords are
 * redacted here.
 */
import { Readable } from 'node:stream';
import { StrataError } from '../../base/errors.ts';
import type { LogSource } from '../../base/disk/log-directory.ts';
import { readableLogLine, withoutPassword } from '../../base/log-line.ts';
import type { Access } from '../access/access.ts';
import type { ApiScope } from '../routes/serve.ts';
import { isPastCopy } from '../metadata/shard-layouts.ts';

const LINES_DEFAULT = 200;

export function registerLogs({ serve, control }: ApiScope, logs: LogSource): void {
  const { metadata } = control.context;
  const namesFor = async (access: Access) =>
    (await logs.names()).filter((name) => {
      if (access.isUnlimited) return true;
      const branch = metadata.byId('branches', metadata.byId('endpoints', name)?.branch_id ?? null);
      if (branch === undefined || !access.may('logs.read', branch)) return false;
      // The log of a branch that may be a merge's internal copy also requires the right to read the project's rows. A
      // merge sends values from its target to the internal copies of its source and base, and their logs can quote
      // those values.
      const mayBeInternal = isPastCopy(metadata, branch) || branch.deleted_at !== null;
      return !mayBeInternal || access.mayOnProject('rows.read', branch.project_id);
    });
  serve('GET /logs', async ({ access }) => ({ logs: await namesFor(access) }));
  serve('GET /logs/:log', async (request, reply) => {
    const { log } = request.params;
    const { lines = LINES_DEFAULT, follow } = request.query;
    const leave = new AbortController();
    reply.raw.once('close', () => leave.abort());
    const names = await namesFor(request.access);
    if (!names.includes(log)) {
      throw new StrataError('not-found', `log ${JSON.stringify(log)} does not exist (logs: ${names.join(', ')})`);
    }
    const text = logs.lines(log, Number(lines), follow === 'true' ? leave.signal : undefined);
    return reply
      .type('text/plain; charset=utf-8')
      .header('cache-control', 'no-store')
      .send(Readable.from(withoutPasswords(text), { objectMode: false }));
  });
}

async function* withoutPasswords(lines: AsyncIterable<string>): AsyncGenerator<string> {
  for await (const line of lines) yield `${withoutPassword(readableLogLine(line))}\n`;
}
