/**
 * Measures the API and an awake branch's commits, with three safekeepers, during two storms. In the first, each worker
 * creates a branch and writes to it. In the second, those branches wake again. STRATA_BENCH_BRANCHES sets their number.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { request } from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'pg';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, percentile, type Row } from '../harness/measure.ts';

const INSERT = 'INSERT INTO visits VALUES (1)';

interface Endpoints {
  readonly endpoints: readonly { readonly id: string; readonly current_state: string }[];
}

export async function overload({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const length = Number(process.env['STRATA_BENCH_BRANCHES'] ?? (quick ? 50 : 300));
  const platform = await TestPlatform.start({ args: ['--safekeepers', '3'] });
  try {
    await platform.psql('CREATE TABLE visits (n int)');
    const { projects } = await send<{ projects: [{ id: string }] }>(platform, '/api/v2/projects');
    const project = `/api/v2/projects/${projects[0].id}`;
    const uris: string[] = [];
    const createAndWrite = async (): Promise<void> => {
      const body = { endpoints: [{ type: 'read_write' }] };
      const created = await send<{ connection_uris: [{ connection_uri: string }] }>(
        platform,
        `${project}/branches`,
        body,
      );
      const [{ connection_uri: uri }] = created.connection_uris;
      uris.push(uri);
      await write(uri);
    };
    const creators = Array.from({ length }, () => createAndWrite);
    const rows = await storm(platform, project, `${length} new branches`, creators);
    await suspendAll(platform, project);
    const wakers = uris.map((uri) => () => write(uri));
    return [...rows, ...(await storm(platform, project, `${length} wakes`, wakers))];
  } finally {
    await platform.destroy();
  }
}

async function storm(
  platform: TestPlatform,
  project: string,
  name: string,
  workers: readonly (() => Promise<void>)[],
): Promise<Row[]> {
  const awake = await platform.connect();
  await awake.query(INSERT);
  const end = new AbortController();
  const probe = async (pauseMs: number, work: () => Promise<unknown>): Promise<number[]> => {
    const times = [];
    for (; !end.signal.aborted; await sleep(pauseMs)) times.push(await elapsedMs(work));
    return times;
  };
  const [health, reads, commits, clients] = await Promise.all([
    probe(100, () => send(platform, '/health')),
    probe(100, () => send(platform, `${project}/operations?limit=10`)),
    probe(20, () => awake.query(INSERT)),
    Promise.all(workers.map(elapsedMs)).finally(() => end.abort()),
  ]).finally(() => awake.end());
  const figures = {
    'first client': percentile(clients, 0),
    'last client': percentile(clients, 1),
    'longest /health': percentile(health, 1),
    'longest API read': percentile(reads, 1),
    'commit of an awake branch, p99': percentile(commits, 0.99),
  };
  const common = { unit: 'ms', vanilla: undefined, isRate: false };
  return Object.entries(figures).map(([what, strata]) => ({ ...common, question: `${name}: ${what}`, strata }));
}

async function suspendAll(platform: TestPlatform, project: string): Promise<void> {
  const active = async () =>
    (await send<Endpoints>(platform, `${project}/endpoints`)).endpoints.filter((each) => each.current_state !== 'idle');
  for (const { id } of await active()) await send(platform, `${project}/endpoints/${id}/suspend`, {});
  while ((await active()).length > 0) await sleep(500);
}

/** Connects without TLS, because the handshakes would delay the probes of this process. */
async function write(uri: string): Promise<void> {
  const client = new Client(uri.replace(/sslmode=[a-z-]+/, 'sslmode=disable'));
  await client.connect();
  await client.query(INSERT).finally(() => client.end());
}

/** Sends a request on a new connection: a POST if it has a body, and otherwise a GET. */
async function send<Body>({ httpPort: port, apiKey }: TestPlatform, path: string, body?: object): Promise<Body> {
  const headers = { authorization: `Bearer ${apiKey}`, 'content-type': 'application/json' };
  const sent = request({ host: '127.0.0.1', port, path, method: body ? 'POST' : 'GET', headers, agent: false });
  const [response] = await once(sent.end(JSON.stringify(body)), 'response');
  const content = await json(response);
  if (response.statusCode >= 300) assert.fail(`${path}: ${JSON.stringify(content)}`);
  return content as Body;
}
