/** Overloads a platform that is confined to two CPUs, and reads the priorities of its processes from the kernel. */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { availableParallelism, getPriority } from 'node:os';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { SAMPLE_MS } from '../../../src/agent/resources/priority-decision.ts';
import { canRestorePriority } from '../../../src/agent/resources/query-priority.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const WAIT_MS = 120_000;
const HAS_AUTOGROUPS = existsSync('/proc/self/autogroup');
const OWN_NICE = getPriority();
const ENDLESS_LOOP = 'DO $$ BEGIN LOOP END LOOP; END $$';
const skip =
  availableParallelism() > 2 && spawnSync('taskset', ['--version']).status !== 0 && 'taskset is not installed';

interface Session {
  readonly client: Client;
  readonly pid: number;
}

/** Confines this process and its future children to two of the CPUs that it may use. */
function useTwoCpus(): void {
  const list = /^Cpus_allowed_list:\s*(\S+)/m.exec(readFileSync('/proc/self/status', 'latin1'))![1]!;
  const bounds = list.split(/[,-]/);
  execFileSync('taskset', ['-cp', `${bounds[0]},${bounds.at(-1)}`, String(process.pid)]);
}

/** Returns a line such as `/autogroup-12 nice 0`. */
function autogroupOf(pid: number): string {
  return HAS_AUTOGROUPS ? readFileSync(`/proc/${pid}/autogroup`, 'latin1').trim() : '';
}

function hasNormalAutogroup(pid: number): boolean {
  return !/nice [1-9]/.test(autogroupOf(pid));
}

function isNormal(pid: number): boolean {
  return getPriority(pid) === OWN_NICE && hasNormalAutogroup(pid);
}

/** The test runner's nice value of 19 cannot be lowered further, so only the autogroup changes there. */
function isLowered(pid: number): boolean {
  return getPriority(pid) >= Math.min(19, OWN_NICE + 5) && !(HAS_AUTOGROUPS && hasNormalAutogroup(pid));
}

test('queries that overload the CPUs get a lower priority than Strata until they end', slow(skip), async (t) => {
  if (availableParallelism() > 2) useTwoCpus();
  const platform = await TestPlatform.start();
  t.after(() => platform.destroy());
  const open = async (uri: string): Promise<Session> => {
    const client = await platform.connect(uri);
    return { client, pid: (await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')).rows[0]!.pid };
  };
  const createBranch = async (name: string): Promise<string> => {
    await platform.cli(['branches', 'create', name]);
    return (await platform.cli(['connection-string', name])).stdout.trim();
  };
  await platform.psql(`CREATE FUNCTION spin() RETURNS int PARALLEL SAFE LANGUAGE plpgsql
    AS $$ BEGIN LOOP END LOOP; END $$`);
  const [serialUri, parallelUri] = [await createBranch('serial'), await createBranch('parallel')];
  // The thread that sets priorities starts with the second compute, and must resume after a time without computes.
  await (await open(serialUri)).client.end();
  await sleep(4 * SAMPLE_MS);
  for (const branch of ['main', 'serial', 'parallel']) await platform.cli(['endpoints', 'suspend', branch]);
  await sleep(4 * SAMPLE_MS);
  const idle = await open(platform.connectionString);
  const serial = await Promise.all(Array.from({ length: 8 }, () => open(serialUri)));
  await serial[0]!.client.query(`CREATE ROLE startup LOGIN PASSWORD 'named-like-a-server-process'`);
  const namedLikeServer = await open(serialUri.replace(/\/\/[^@]*@/, '//startup:named-like-a-server-process@'));
  serial.push(namedLikeServer);
  const parallel = [await open(parallelUri), await open(parallelUri)];
  for (const { client } of parallel) {
    await client.query(`SELECT set_config(name, 'on', false) FROM pg_settings
      WHERE name IN ('debug_parallel_query', 'force_parallel_mode')`);
  }
  const busy = [...serial, ...parallel];
  assert.ok(busy.every(({ pid }) => isNormal(pid)));

  const cancelled = Promise.allSettled([
    ...serial.map(({ client }) => client.query(ENDLESS_LOOP)),
    ...parallel.map(({ client }) => client.query('SELECT spin()')),
  ]);
  const titled = (title: RegExp): number[] =>
    platform.descendants().flatMap(({ pid, command }) => (title.test(command) ? [pid] : []));
  const postmasters = platform.postmasters().map(({ pid }) => pid);
  await waitUntil(() => titled(/parallel worker/).length === 2, 'the parallel workers have started', WAIT_MS);
  const queries = [...busy.map(({ pid }) => pid), ...titled(/parallel worker/)];
  await waitUntil(() => queries.every(isLowered), 'the queries have a lower priority', WAIT_MS);

  const servers = titled(/postgres: (walsender|checkpointer|walwriter)|(pageserver|proxy|safekeeper \d+)$/);
  assert.ok(servers.length >= 9);
  for (const pid of servers) assert.equal(getPriority(pid), OWN_NICE);
  for (const pid of [idle.pid, ...titled(/postgres: (walsender|checkpointer|walwriter)/)]) assert.ok(isNormal(pid));
  assert.equal(autogroupOf(platform.pid), autogroupOf(process.pid));

  // Only the compute that runs parallel queries has its postmaster's autogroup lowered. New processes stay in it.
  if (HAS_AUTOGROUPS) await waitUntil(() => !postmasters.every(isNormal), 'a postmaster is lowered', WAIT_MS);
  const late = [await open(serialUri), await open(parallelUri)];
  const nameOf = (pid: number): string => autogroupOf(pid).split(' ')[0]!;
  const inherits = late.map(({ pid }) => postmasters.map(nameOf).includes(nameOf(pid)));
  if (HAS_AUTOGROUPS) assert.deepEqual(inherits, [false, true]);

  for (const { client } of late) {
    await client.query(`SELECT pg_cancel_backend(pid) FROM pg_stat_activity
      WHERE usename IN (current_user, 'startup') AND backend_type = 'client backend' AND pid <> pg_backend_pid()`);
  }
  for (const result of await cancelled) assert.match(String(result.status === 'rejected' && result.reason), /cancel/);
  const isRestored = canRestorePriority() ? isNormal : hasNormalAutogroup;
  const remaining = [...postmasters, ...[...busy, ...late].map(({ pid }) => pid)];
  await waitUntil(() => remaining.every(isRestored), 'the priorities are restored', WAIT_MS);
  await Promise.all([idle, ...busy, ...late].map(({ client }) => client.end()));
});
