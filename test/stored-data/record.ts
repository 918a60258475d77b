/**
 * Opens a sample with the release that wrote it, and saves its description (see README.md).
 *
 *   bin/node test/stored-data/record.ts NAME CHECKOUT PAST_TIME
 */
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { unusedPort, waitUntil } from '../harness/platform.ts';
import { PINNED_HOST } from '../pinned-host.ts';
import {
  type Addresses,
  createChild,
  type Description,
  type Place,
  readTables,
  request,
  restoreSnapshot,
  urlOf,
  withPort,
} from './description.ts';
import { SAMPLES, UnpackedSample } from './unpacked-sample.ts';

/** The fields that are not recorded: they describe the running platform, are derived, or are the same everywhere. */
const OMITTED = new Set(
  `active_time active_time_seconds applications autoscaling_limit_max_cu autoscaling_limit_min_cu
  branch_logical_size_limit branch_logical_size_limit_bytes compute_last_active_at compute_time_seconds
  cpu_used_sec created_by creation_source current_state data_transfer_bytes host integrations last_active
  last_used_at last_used_from_addr logical_size notes org_id origins owner_id pagination passwordless_access
  platform_id pooler_mode primary provisioner proxy_host refused_operations region_id stale_reasons started_at
  state state_changed_at suspended_at unavailable_project_ids updated_at used written_data_bytes`.split(/\s+/),
);

const [name, checkout, pastTime] = process.argv.slice(2);
assert(name && checkout && pastTime, 'usage: record.ts NAME CHECKOUT PAST_TIME');
const strata = resolve(checkout, 'bin/strata');
using sample = new UnpackedSample(name);
await sample.replaceSources();
const env = { ...process.env, ...PINNED_HOST, ...sample.clockAfter(1), XDG_STATE_HOME: join(sample.dataDir, 'state') };
if (sample.isBucket) execFileSync(strata, sample.recovery, { env, stdio: 'inherit' });

const [pgPort, httpPort] = [await unusedPort(), await unusedPort()];
const args = ['start', '--data-dir', sample.dataDir, '--pg-port', `${pgPort}`, '--http-port', `${httpPort}`];
const child = spawn(strata, args, { env, stdio: ['ignore', 'pipe', 'inherit'] });
const exited = once(child, 'exit');
try {
  let output = '';
  child.stdout.on('data', (chunk: Buffer) => (output += chunk.toString()));
  await waitUntil(() => /^ready$/m.test(output) || child.exitCode !== null, 'the platform is ready', 120_000);
  const apiKey = readFileSync(join(sample.dataDir, 'api-key'), 'utf8').trim();
  const description = await describe({ pgPort, httpPort, apiKey }, pastTime);
  writeFileSync(join(SAMPLES, `${name}.json`), JSON.stringify(description));
} finally {
  child.kill('SIGTERM');
  await exited;
}

async function describe(platform: Addresses, time: string): Promise<Description> {
  type Item = Record<'id' | 'name' | 'owner_name' | 'source_branch_id' | 'created_at', string> & { default: boolean };
  const responses: Record<string, unknown> = {};
  /** Records a response, unless the release lacks the route or the sample lacks the feature. */
  const get = async (path: string): Promise<Item[]> => {
    const body = await request<Record<string, Item[]>>(platform, 'GET', path).catch((error: { status: number }) => {
      if (![400, 404, 409].includes(error.status)) throw error;
    });
    if (body === undefined) return [];
    responses[path] = JSON.parse(JSON.stringify(body, (key, value: unknown) => (OMITTED.has(key) ? undefined : value)));
    return body[path.split('/').at(-1)!] ?? [];
  };

  const places: (Place & { isDefault: boolean })[] = [];
  const saved: Item[] = [];
  for (const route of ['/api_keys', '/users', '/quotas']) await get(route);
  const projects = (await get('/projects')).toSorted((a, b) => a.created_at.localeCompare(b.created_at));
  for (const { id: project } of projects) {
    const path = `/projects/${project}`;
    for (const route of ['endpoints', 'members', 'merges', 'merge_requests', 'masked_branches', 'follow'])
      await get(`${path}/${route}`);
    saved.push(...(await get(`${path}/snapshots`)));
    for (const { id: branch, default: isDefault } of await get(`${path}/branches`)) {
      const ofBranch = `${path}/branches/${branch}`;
      for (const route of ['masking_rules', 'shards']) await get(`${ofBranch}/${route}`);
      for (const role of await get(`${ofBranch}/roles`)) await get(`${ofBranch}/roles/${role.name}/reveal_password`);
      for (const { name: database, owner_name: role } of await get(`${ofBranch}/databases`))
        places.push({ project, branch, database, role, isDefault });
    }
  }

  const tablesOf = async (place: Place) => readTables(await urlOf(platform, place));
  const databases = [];
  for (const place of places) {
    const url = await urlOf(platform, place);
    databases.push({ ...place, url: withPort(url, ''), tables: await readTables(url) });
  }
  const first = places.find((place) => place.isDefault)!;
  const past = { ...first, time, tables: await tablesOf(await createChild(platform, first, time)) };
  const snapshots = [];
  for (const { id, source_branch_id: source } of saved) {
    const snapshot = { ...(places.find((place) => place.branch === source) ?? first), id };
    snapshots.push({ ...snapshot, tables: await tablesOf(await restoreSnapshot(platform, snapshot)) });
  }
  return { responses, databases, past, snapshots };
}
