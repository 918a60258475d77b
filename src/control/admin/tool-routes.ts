/** The API routes that give CLI commands access to the storage services of a multi-host cluster. */
import type { FastifyReply } from 'fastify';
import type { StorageTools } from '../../api/cluster/storage-tools.ts';
import { publicCode, StrataError, toStrataError } from '../../base/errors.ts';
import { parsedLsn } from '../branches/branch-points.ts';
import { streamedText } from '../routes/answers.ts';
import { type ApiScope, apiOf } from '../routes/serve.ts';

const BODY_LIMIT_BYTES = 16 * 1024 * 1024;
/**
 * The interval between progress reports. A report is sent even if nothing has changed, so that no load balancer closes
 * the connection as idle.
 */
const PROGRESS_MS = 1_000;

/**
 * Registers the routes through which the CLI's tools reach a cluster's storage. On a single machine, `tools` is
 * undefined and those that need it respond with an error.
 */
export function registerTools({ server, control }: ApiScope, tools: StorageTools | undefined): void {
  const cluster = (): StorageTools => {
    if (tools !== undefined) return tools;
    throw new StrataError(
      'bad-request',
      'this platform is not a cluster: run the command on its machine, with --data-dir',
    );
  };
  server.register(async (scope) => {
    scope.addHook('onRoute', (route) => void (route.bodyLimit = BODY_LIMIT_BYTES));
    registerRoutes(apiOf(scope, control), cluster);
  });
}

function registerRoutes({ serve }: ApiScope, cluster: () => StorageTools): void {
  serve('POST /scrub', ({ body }, reply) => {
    const tools = cluster();
    return sendLines(reply, async (send, signal) => {
      let progress = 'waiting for the pageservers';
      const timer = setInterval(() => void send({ progress }).catch(() => {}), PROGRESS_MS);
      const scrubbed = tools.scrub({
        timelineIds: body.timeline_ids,
        branches: body.branches.map(({ name, timeline_id: timelineId }) => ({ name, timelineId })),
        sample: body.sample,
        seed: body.seed,
        walBytes: body.wal_bytes,
        deleteOrphans: body.delete_orphans,
        repair: body.repair,
        onProgress: (text) => void (progress = text),
        signal,
      });
      await send({ report: await scrubbed.finally(() => clearInterval(timer)) });
    });
  });
  serve('GET /timelines/:timeline/wal', async ({ params, query: { start_lsn: start } }, reply) => {
    const { chunks, ...range } = await cluster().openWal(
      params.timeline,
      start === undefined ? start : parsedLsn(start),
    );
    return sendLines(reply, async (send) => {
      await send(range);
      for await (const { lsn, bytes } of chunks) await send({ lsn, data: bytes.toString('base64') });
    });
  });
  serve('GET /timelines/:timeline/data', ({ params, query }, reply) => {
    reply.header('cache-control', 'no-store');
    return cluster().callPageserver(params.timeline, query.method, parseParams(query.params));
  });
  serve('POST /timelines/:timeline/lease', ({ params, body }) =>
    cluster().callPageserver(params.timeline, body.lsn === undefined ? 'releaseLsn' : 'leaseLsn', body),
  );
  // This route exists only to be audited: the CLI calls it when it reads a branch's storage directly.
  serve('GET /timelines/:timeline/local/:command', () => ({}));
  serve('POST /uploads', () => cluster().uploads.begin());
  serve('PATCH /uploads/:id', async ({ params, body }) => {
    await cluster().uploads.write(params.id, body.entries);
    return {};
  });
  serve('DELETE /uploads/:id', async ({ params }) => {
    await cluster().uploads.discard(params.id);
    return {};
  });
}

function parseParams(text: string): object {
  try {
    return JSON.parse(text) as object;
  } catch {
    throw new StrataError('bad-request', 'params is not valid JSON: send a JSON object');
  }
}

/** The signal aborts when the client disconnects. */
function sendLines(
  reply: FastifyReply,
  work: (send: (value: object) => Promise<void>, signal: AbortSignal) => Promise<void>,
): FastifyReply {
  const { text: lines, write } = streamedText();
  const closed = new AbortController();
  lines.once('close', () => closed.abort());
  work((value) => write(`${JSON.stringify(value)}\n`), closed.signal).then(
    () => lines.end(),
    (error: unknown) => {
      const { code, message } = toStrataError(error);
      lines.end(`${JSON.stringify({ error: { code: publicCode(code), message } })}\n`);
    },
  );
  return reply.type('application/x-ndjson').header('cache-control', 'no-store').send(lines);
}
