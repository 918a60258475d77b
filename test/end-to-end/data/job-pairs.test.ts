/**
 * Starts two jobs together on one branch while a client writes. Both must end, with a result or an explanation, and no
 * acknowledged write may be lost. The default suite runs a seeded sample of the pairs.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { isRunning } from '../../../src/api/v2/client-helpers.ts';
import type { Operation } from '../../../src/api/v2/operations.ts';
import { within } from '../../../src/base/time-limit.ts';
import { isSlowRun, rounds, scaled } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { Random } from '../../simulation/random.ts';
import { type Response, SharedBranch, STARTERS, TABLES, TIMEOUT_MS } from './job-pairs.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const random = new Random(SEED);
const KINDS = (Object.keys(STARTERS) as (keyof typeof STARTERS)[]).filter(
  (kind) => isSlowRun || !STARTERS[kind].isCostly,
);
const PAIRS = KINDS.flatMap((first, at) => KINDS.slice(at).map((second) => [first, second] as const))
  .map((pair) => ({ pair, rank: random.next() }))
  .toSorted((a, b) => a.rank - b.rank)
  .map(({ pair }) => pair);
/** The second job starts at most this long before or after the first. */
const OFFSET_MS_MAX = 200;
const WRITE_INTERVAL_MS = 25;

const directory = mkdtempSync(join(tmpdir(), 'strata-job-pairs-'));
let platform: TestPlatform;

before(async () => {
  platform = await TestPlatform.start({ args: ['--pg-version', '17'] });
  await platform.psql(TABLES);
});
after(async () => {
  await platform.destroy();
  rmSync(directory, { recursive: true });
});

for (const [index, pair] of PAIRS.slice(0, rounds(4, PAIRS.length)).entries()) {
  const delaysMs = pair.map(() => random.next() * OFFSET_MS_MAX);
  test(`${pair.join(' and ')} both end, and lose no write (seed ${SEED})`, scaled(), async () => {
    await using on = new SharedBranch(platform, directory, `pair${index}`);
    const needs = pair.map((kind) => STARTERS[kind].needs);
    await on.create(needs);
    on.defer(() => removeBranches(on));
    const starts = [];
    for (const [at, kind] of pair.entries()) starts.push(await STARTERS[kind].prepare(on, `${on.name}_job${at}`));
    await on.shard(needs);

    const stopWriting = await startWriting(on);
    on.defer(async () => void (await stopWriting()));
    const requests = starts.map((start, at) => sleep(delaysMs[at]).then(start));
    const responses = await within(TIMEOUT_MS, Promise.all(requests), 'the two jobs');
    await settled();
    const acknowledged = await stopWriting();

    const shown = JSON.stringify(responses.map(({ status, body }) => (status < 300 ? status : [status, body])));
    responses.forEach(assertExplained);
    // A fast-forward is rejected because of the writes alone.
    assert(pair.includes('fast_forward') || responses.some(({ status }) => status < 300), shown);
    if (pair.some((kind, at) => kind === 'delete_timeline' && responses[at]!.status < 300)) return;
    const isComplete = async () => {
      const found = await readWrites(on);
      return [...acknowledged].every((key) => found.has(key));
    };
    if (on.source === undefined) return assert(await isComplete(), `writes are lost after ${shown}`);
    // A followed branch lags, and rejects clients during a new copy.
    await waitUntil(() => isComplete().catch(() => false), `all writes are found after ${shown}`, TIMEOUT_MS);
  });
}

function assertExplained({ status, body }: Response): void {
  if (status < 300) return;
  const { message } = body as { message: string };
  assert(status < 500 || (status === 503 && message.includes('again')), `${status}: ${message}`);
  assert.doesNotMatch(
    message,
    /^(?:terminating connection|Connection terminated|canceling statement|(?:read|write) E)/,
  );
}

/** Resolves after the first write. The result stops the writes, and resolves to the acknowledged keys. */
async function startWriting(on: SharedBranch): Promise<() => Promise<Set<number>>> {
  const url = on.source?.url() ?? (await on.pooledUrl(on.name));
  const acknowledged = new Set<number>();
  // A cutover needs a source that stops writing.
  let lastKey = on.source === undefined ? Infinity : 5;
  let client: Client | undefined;
  const write = async (key: number): Promise<void> => {
    client ??= await platform.connect(url);
    await client.query(`INSERT INTO writes VALUES (${key})`);
    acknowledged.add(key);
  };
  const disconnect = async (): Promise<void> => {
    await client?.end();
    client = undefined;
  };
  await write(0);
  const writing = (async () => {
    for (let key = 1; key <= lastKey; key++) await sleep(WRITE_INTERVAL_MS).then(() => write(key).catch(disconnect));
    await disconnect();
  })();
  return async () => {
    lastKey = 0;
    await writing;
    return acknowledged;
  };
}

/** A job that replaces the branch's data leaves the earlier writes in a backup branch. */
async function readWrites(on: SharedBranch): Promise<Set<number>> {
  const keys = new Set<number>();
  for (const { id, name } of await on.branches()) {
    if (name !== on.name && !name.startsWith(`${on.name}_old_`)) continue;
    // This fails if the branch has such an endpoint already.
    const endpoint = { branch_id: id, type: 'read_write' };
    if (name !== on.name) await platform.api('POST', `${on.projectPath}/endpoints`, { endpoint });
    const client = await platform.connect(await on.pooledUrl(name));
    try {
      await client.query('SET strata.scatter = on');
      for (const { key } of (await client.query<{ key: number }>('SELECT tenant_id AS key FROM writes')).rows)
        keys.add(key);
    } finally {
      await client.end();
    }
  }
  return keys;
}

/** Frees the computes for the next pair. A parent can be deleted only after its children. */
async function removeBranches(on: SharedBranch): Promise<void> {
  if (on.source !== undefined) return;
  const own = (await on.branches()).filter(({ name }) => name.split('_')[0] === on.name).toReversed();
  for (const { id } of [...own, ...own]) {
    await platform.api('DELETE', `${on.projectPath}/branches/${id}?hard_delete=true`);
  }
}

function settled(): Promise<void> {
  const read = async () => ((await platform.api('GET', '/operations')).body as { operations: Operation[] }).operations;
  return waitUntil(async () => !(await read()).some(isRunning), 'all operations have ended', TIMEOUT_MS);
}
