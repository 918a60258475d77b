/**
 * Compares a new branch with a cloned database, from the request to the first committed write, and for the deletion.
 * Both parents are idle, because Postgres cannot copy a database that has a session. CPU time covers all processes of
 * each side, and the work that follows a deletion.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'pg';
import { withoutVerification } from '../../test/harness/platform.ts';
import { CLONING_VERSION, withCloningVanilla } from '../harness/cloning.ts';
import { elapsedMs, median, processTreeCpuSeconds, type Row } from '../harness/measure.ts';
import { BenchedPlatform } from '../harness/strata.ts';
import type { Vanilla } from '../harness/vanilla.ts';

/** A row and its index entry take about 1 kB, and an empty database takes 7 MB. */
const [ROWS_PER_MB, EMPTY_MB] = [1000, 7];
const SMALL_MB = 15;
/** The time for which a user or an agent works with a database, and the pause before the next one. */
const PAUSE_MS = 150;
const WRITE = 'UPDATE items SET stock = stock + 1 WHERE id = 1';

interface Side {
  readonly pid: number;
  readonly parentUrl: string;
  create(name: string): Promise<{ url: string; remove(): Promise<unknown> }>;
}

export function clones({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const largeMb = 1000 * Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.1 : 1));
  return withCloningVanilla(async (vanilla) => {
    await using cleanup = new AsyncDisposableStack();
    const strata = await BenchedPlatform.start(['--pg-version', String(CLONING_VERSION)]);
    cleanup.defer(() => strata.destroy());
    const admin = cleanup.adopt(await connect(vanilla.connectionString), (client) => client.end());
    await admin.query('CREATE DATABASE parent');
    const sides = [cloningSide(vanilla, admin), branchingSide(strata)];
    const rows: Row[] = [];
    for (const megabytes of [SMALL_MB, largeMb]) {
      for (const { parentUrl } of sides) await growTo(parentUrl, megabytes);
      await strata.caughtUp(1_000);
      rows.push(...(await compare(sides, megabytes, quick ? 11 : 31)));
    }
    return rows;
  });
}

function cloningSide(vanilla: Vanilla, admin: Client): Side {
  const urlOf = (database: string): string => new URL(database, vanilla.connectionString).href;
  return {
    pid: vanilla.pid,
    parentUrl: urlOf('parent'),
    async create(name) {
      await admin.query(`CREATE DATABASE ${name} TEMPLATE parent STRATEGY FILE_COPY`);
      return { url: urlOf(name), remove: () => admin.query(`DROP DATABASE ${name}`) };
    },
  };
}

function branchingSide(strata: BenchedPlatform): Side {
  return {
    pid: strata.pid,
    parentUrl: strata.connectionString,
    async create(name) {
      const branch = await strata.createBranchWithEndpoint(name);
      return { url: branch.uri, remove: () => strata.deleteBranch(branch) };
    },
  };
}

async function growTo(url: string, megabytes: number): Promise<void> {
  const client = await connect(url);
  await client.query(`CREATE TABLE IF NOT EXISTS items (id int PRIMARY KEY, stock int, description text);
    INSERT INTO items SELECT i, 0, repeat(md5(i::text), 30)
      FROM generate_series((SELECT count(*) + 1 FROM items), ${(megabytes - EMPTY_MB) * ROWS_PER_MB}) i`);
  await client.query('VACUUM ANALYZE');
  await client.end();
}

async function compare(sides: readonly Side[], megabytes: number, count: number): Promise<Row[]> {
  const results = sides.map((side) => ({
    ...{ side, cpuSeconds: processTreeCpuSeconds(side.pid) },
    ...{ writesMs: [] as number[], deletionsMs: [] as number[] },
  }));
  for (let round = 0; round < count; round++) {
    for (const { side, writesMs, deletionsMs } of results) {
      const beganMs = performance.now();
      const copy = await side.create(`copy_${megabytes}_${round}`);
      const client = await connect(copy.url);
      await client.query(WRITE);
      writesMs.push(performance.now() - beganMs);
      await sleep(PAUSE_MS);
      await client.end();
      deletionsMs.push(await elapsedMs(() => copy.remove()));
      await sleep(PAUSE_MS);
    }
  }
  const row = (question: string, valueOf: (result: (typeof results)[number]) => number): Row => {
    const [vanilla, strata] = results.map(valueOf) as [number, number];
    return { question: `${megabytes} MB: ${question}`, unit: 'ms', vanilla, strata, isRate: false };
  };
  return [
    row('from the request to the first write', ({ writesMs }) => median(writesMs)),
    row('the same, the first time', ({ writesMs }) => writesMs[0]!),
    row('deletion', ({ deletionsMs }) => median(deletionsMs)),
    row('CPU time of both', ({ side, cpuSeconds }) => (1000 * (processTreeCpuSeconds(side.pid) - cpuSeconds)) / count),
  ];
}

async function connect(url: string): Promise<Client> {
  const client = new Client(withoutVerification(url));
  await client.connect();
  return client;
}
