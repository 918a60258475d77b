/**
 * Measures how long it takes to resize a running compute, and to add a compute to a read-only endpoint. Each is timed
 * on request, and from the start of a load that triggers it.
 */
import type { Client } from 'pg';
import { TestPlatform, waitUntil } from '../../test/harness/platform.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';

interface Endpoint {
  readonly id: string;
  readonly size_cu?: number;
  readonly size_refusal?: string;
  readonly connection_uri: string;
}

const BUSY = 'SELECT count(*) FROM generate_series(1, 20000)';
/**
 * The number of connections that the benchmark opens to make a read-only endpoint scale out. The endpoint adds a
 * compute when its connections exceed two fifths of one compute's connection limit.
 */
const CROWD = 42;
const TIMEOUT_MS = 90_000;

export async function scaleUp({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start();
  try {
    const [{ id }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    const endpoints = `/projects/${id}/endpoints`;
    const count = quick ? 5 : 20;
    await platform.fillPgbench(1);
    return [...(await largerSize(platform, endpoints, count)), ...(await oneMore(platform, count))];
  } finally {
    await platform.destroy();
  }
}

async function largerSize(platform: TestPlatform, endpoints: string, count: number): Promise<Row[]> {
  const client = await platform.connect();
  const [{ id }] = await platform.cliJson<[Endpoint]>(['endpoints', 'list']);
  const limit = (least: number, greatest: number): Promise<Endpoint> =>
    call(platform, 'PATCH', `${endpoints}/${id}`, {
      endpoint: { autoscaling_limit_min_cu: least, autoscaling_limit_max_cu: greatest },
    });
  const asked = 'a running compute gets a larger size that is asked for, p50';
  const { size_refusal: refusal } = await limit(0.25, 0.25);
  const rows: Row[] = [];
  if (refusal === undefined) {
    const times: number[] = [];
    for (let n = 0; n < count; n++) {
      // The resize request returns once the kernel has applied the compute's new limit.
      times.push(await elapsedMs(() => limit(1, 1)));
      await limit(0.25, 0.25);
    }
    await limit(0.25, 1);
    const loadedMs = await elapsedMs(async () => {
      while ((await call(platform, 'GET', `${endpoints}/${id}`)).size_cu === 0.25) await client.query(BUSY);
    });
    rows.push(
      row(asked, median(times), 'ms', 'from 0.25 to 1 CU, a client stays connected'),
      row('  from the beginning of a load that needs it', loadedMs / 1000, 's', 'it has to last for 10 s'),
    );
    await limit(1, 1);
  } else {
    rows.push(row(asked, Number.NaN, 'ms', refusal));
  }
  await client.end();
  return rows;
}

async function oneMore(platform: TestPlatform, count: number): Promise<Row[]> {
  const create = ['endpoints', 'create', 'main', '--read-only'];
  const { id, connection_uri: uri } = await platform.cliJson<Endpoint>(create);
  const times: number[] = [];
  for (let n = 0; n < count; n++) {
    await platform.cli(['endpoints', 'suspend', id]);
    times.push(await elapsedMs(() => platform.psql('SELECT bbalance FROM pgbench_branches', uri)));
  }
  await platform.cli(['endpoints', 'update', id, '--replicas', '1-2']);
  const computeOfNext = (): Promise<string> => platform.psql('SELECT pg_postmaster_start_time()', uri);
  const first = await computeOfNext();
  let clients: Client[] = [];
  const loadedMs = await elapsedMs(async () => {
    clients = await Promise.all(Array.from({ length: CROWD }, () => platform.connect(uri)));
    await waitUntil(async () => (await computeOfNext()) !== first, 'another compute answers', TIMEOUT_MS);
  });
  await Promise.all(clients.map((client) => client.end()));
  return [
    row('one more read-only compute, from nothing to its first row, p50', median(times), 'ms', 'it keeps no cache'),
    row(
      '  from the beginning of a load that needs it',
      loadedMs / 1000,
      's',
      `${CROWD} connections; they have to last for 10 s`,
    ),
  ];
}

async function call(platform: TestPlatform, method: string, path: string, request?: object): Promise<Endpoint> {
  const { status, body } = await platform.api(method, path, request);
  if (status !== 200) throw new Error(`${method} ${path}: ${status} ${JSON.stringify(body)}`);
  return (body as { endpoint: Endpoint }).endpoint;
}

function row(question: string, strata: number, unit: string, note: string): Row {
  return { question, unit, vanilla: undefined, strata, isRate: false, note };
}
