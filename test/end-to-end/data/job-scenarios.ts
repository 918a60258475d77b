/** For each kind of job: how a user starts it, and how to see whether it took effect. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { JobKind, JobStep } from '../../../src/api/jobs/job-kinds.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';

/** A job also pauses before its work (`start`), and before its operation is closed (`end`). */
export type Point = 'start' | JobStep | 'end';

export interface Trial {
  run(): Promise<unknown>;
  /** Rejects if the job is half done. */
  isDone(): Promise<boolean>;
}

export interface Scenario {
  /** After a crash at this point or a later one, the job has taken effect. */
  readonly doneFrom: Point;
  /** The first point at which it cannot be cancelled. The default is `end`. */
  readonly committedFrom?: Point;
  /** True if the job has no effect, or must be repeated, even after a crash at its end. */
  readonly isNeverDone?: true;
  prepare(stage: Stage): Promise<Trial> | Trial;
}

export const SCHEMA = `CREATE TABLE items (tenant_id int PRIMARY KEY, note text);
  INSERT INTO items SELECT i, 'old' FROM generate_series(1, 100) i`;
const CHANGE = `UPDATE items SET note = 'new'`;

export function dumpOf(sql: string): string {
  return `--\n-- PostgreSQL database dump\n--\n${sql};\n--\n-- PostgreSQL database dump complete\n--\n`;
}

/** A branch of its own for one trial. Whatever the job creates is named `other`. */
export class Stage extends AsyncDisposableStack {
  readonly platform: TestPlatform;
  readonly name: string;
  readonly other: string;
  readonly file: string;

  constructor(platform: TestPlatform, directory: string, name: string) {
    super();
    [this.platform, this.name, this.other, this.file] = [platform, name, `${name}-other`, join(directory, name)];
  }

  cli<T>(command: string, project = 'first'): Promise<T> {
    return this.platform.cliJson<T>([...command.split(' '), '--project', project]);
  }

  async api<T>(method: string, path: string, body?: unknown): Promise<T> {
    const response = await this.platform.api(method, path, body);
    assert(response.status < 300, `${method} ${path}: ${JSON.stringify(response)}`);
    return response.body as T;
  }

  async find(list: 'branches' | 'snapshots' | 'projects', name = this.other): Promise<string | undefined> {
    const path = list === 'projects' ? '/projects' : `${await this.find('projects', 'first')}/${list}`;
    const all = await this.api<Record<string, { id: string; name: string }[]>>(
      'GET',
      `${path}${list === 'projects' ? '?limit=400' : ''}`,
    );
    const found = all[list]!.find((each) => each.name === name);
    return found && `${path}/${found.id}`;
  }

  async onBranch<T>(method: string, path: string, body?: unknown): Promise<T> {
    return this.api(method, `${await this.find('branches', this.name)}/${path}`, body);
  }

  async url(branch = this.name, project = 'first'): Promise<string> {
    return (await this.platform.cli(['connection-string', branch, '--project', project])).stdout.trim();
  }

  async sql(text: string, branch?: string, project?: string): Promise<string> {
    return this.platform.psql(text, await this.url(branch, project));
  }

  /** Returns the note that all rows have, or `none` if there is no row. */
  async note(branch?: string, project?: string): Promise<string> {
    const found = await this.sql('SELECT count(*), min(note), max(note) FROM items', branch, project);
    assert.match(found, /^(?:100\|(\w+)\|\1|0\|\|)$/);
    return found.split('|')[1] || 'none';
  }
}

const changes = (s: Stage, command: string, note: string, branch = s.name): Trial => ({
  run: () => s.cli(command),
  isDone: async () => (await s.note(branch)) === note,
});

const creates = (s: Stage, command: string, note = 'old'): Trial => ({
  run: () => s.cli(command),
  async isDone() {
    if ((await s.find('branches')) === undefined) return false;
    assert.equal(await s.note(s.other), note);
    return true;
  },
});

const createsProject = (s: Stage, run: Trial['run'], branch = 'main'): Trial => ({
  run,
  async isDone() {
    if ((await s.find('projects')) === undefined) return false;
    assert.equal(await s.note(branch, s.other), 'old');
    return true;
  },
});

async function changedChild(s: Stage): Promise<void> {
  await s.cli(`branches create ${s.other} --parent ${s.name}`);
  await s.sql(CHANGE, s.other);
}

function maskCommand(s: Stage): string {
  const tables = { 'public.items': { tenant_id: 'keep', note: 'keep' } };
  writeFileSync(s.file, JSON.stringify({ databases: { stratadb: { tables } } }));
  return `branches create ${s.other} --parent ${s.name} --masked ${s.file}`;
}

/** Prepares with all requests but the last, which is the job. It leads to `count` shards. */
function sharding(count: number, ...requests: string[]): Scenario['prepare'] {
  return async (s) => {
    const send = (path: string) =>
      path === 'remove'
        ? s.onBranch('DELETE', 'shards')
        : path === 'init'
          ? s.onBranch('POST', 'shards', { key: 'tenant_id' })
          : s.onBranch('POST', `shards/${path}`, {});
    for (const each of requests.slice(0, -1)) await send(each);
    const isDone = async (): Promise<boolean> => {
      const client = await s.platform.connect(await s.url());
      const updates = Array.from({ length: 100 }, (_, index) => `${CHANGE} WHERE tenant_id = ${index + 1}`);
      for (const update of updates) assert.equal((await client.query(update)).rowCount, 1);
      await client.end();
      return (await s.onBranch<{ shards: unknown[] }>('GET', 'shards')).shards.length === count;
    };
    return { run: () => send(requests.at(-1)!), isDone };
  };
}

async function sourceOf(s: Stage) {
  const source = s.use(await FollowedSource.create());
  await source.sql(SCHEMA);
  const follow = { name: s.other, connection_string: source.url(), method: 'logical', restricted: false };
  s.defer(async () => {
    const path = await s.find('projects');
    if (path !== undefined) await s.api('DELETE', `${path}?hard_delete=true`);
  });
  return { source, follow: () => s.api('POST', '/follows', { follow }) };
}

async function endpointTrial(s: Stage, action: 'start' | 'suspend'): Promise<Trial> {
  await s.sql(CHANGE);
  if (action === 'start') await s.cli(`endpoints suspend ${s.name}`);
  return changes(s, `endpoints ${action} ${s.name}`, 'new');
}

const snapshot = (s: Stage) => s.onBranch('POST', `snapshot?name=${s.other}`, {});
const restoreSnapshot = async (s: Stage) => s.api('POST', `${await s.find('snapshots')}/restore`, { name: s.other });

/** A platform can move its store only once, so recovery/store-move.test.ts interrupts that job. */
type RepeatableKind = Exclude<JobKind, 'store_move'>;

export const SCENARIOS: Readonly<Record<RepeatableKind, Scenario>> = {
  create_timeline: {
    doneFrom: 'start',
    prepare: (s) => ({
      run: () => s.api('POST', '/projects', { project: { name: s.other } }),
      isDone: async () => (await s.sql('SELECT 1', 'main', s.other)) === '1',
    }),
  },
  create_branch: { doneFrom: 'start', prepare: (s) => creates(s, `branches create ${s.other}`) },
  delete_timeline: {
    doneFrom: 'start',
    prepare: (s) => ({
      run: async () => s.api('DELETE', `${await s.find('branches', s.name)}?hard_delete=true`),
      isDone: async () => (await s.find('branches', s.name)) === undefined,
    }),
  },
  start_compute: { doneFrom: 'start', prepare: (s) => endpointTrial(s, 'start') },
  suspend_compute: { doneFrom: 'start', prepare: (s) => endpointTrial(s, 'suspend') },
  apply_config: {
    doneFrom: 'start',
    async prepare(s) {
      await s.sql(CHANGE);
      return changes(s, `roles reset-password --branch ${s.name}`, 'new');
    },
  },
  restore: {
    doneFrom: 'start',
    async prepare(s) {
      await s.sql(CHANGE);
      return changes(s, `branches restore ${s.name} main`, 'old');
    },
  },
  snapshot: {
    doneFrom: 'start',
    prepare: (s) => ({
      run: () => snapshot(s),
      isDone: async () =>
        (await s.find('snapshots')) !== undefined && (await restoreSnapshot(s).then(() => s.note(s.other))) === 'old',
    }),
  },
  snapshot_restore: {
    doneFrom: 'start',
    async prepare(s) {
      await snapshot(s);
      return { ...creates(s, ''), run: () => restoreSnapshot(s) };
    },
  },
  finalize_restore: {
    doneFrom: 'end',
    async prepare(s) {
      await snapshot(s).then(() => restoreSnapshot(s));
      await s.sql(CHANGE);
      return {
        ...changes(s, '', 'old'),
        run: async () => s.api('POST', `${await s.find('branches')}/finalize_restore`, {}),
      };
    },
  },
  schema_copy: { doneFrom: 'start', prepare: (s) => creates(s, `branches create ${s.other} --schema-only`, 'none') },
  schema_reset: {
    doneFrom: 'end',
    async prepare(s) {
      await s.cli(`branches create ${s.other} --schema-only`);
      await s.sql(`DROP TABLE items; ${SCHEMA}`, s.other);
      return changes(s, `branches reset ${s.other}`, 'none', s.other);
    },
  },
  upgrade: {
    doneFrom: 'analyze',
    committedFrom: 'analyze',
    prepare: (s) => ({
      run: () => s.onBranch('POST', 'upgrade', { pg_version: 18, upgrade_method: 'dump' }),
      async isDone() {
        assert.equal(await s.note(), 'old');
        return (await s.sql('SHOW server_version')).startsWith('18');
      },
    }),
  },
  upgraded_copy: {
    doneFrom: 'analyze',
    committedFrom: 'analyze',
    prepare: (s) => creates(s, `branches create ${s.other} --pg-version 18`),
  },
  mask_copy: { doneFrom: 'copy', prepare: (s) => creates(s, maskCommand(s)) },
  mask_refresh: {
    doneFrom: 'start',
    async prepare(s) {
      await s.cli(maskCommand(s));
      await s.sql(CHANGE);
      return changes(s, `branches refresh ${s.other}`, 'new', s.other);
    },
  },
  merge: {
    doneFrom: 'record',
    committedFrom: 'commit',
    prepare: (s) => changedChild(s).then(() => changes(s, `branches merge ${s.other}`, 'new')),
  },
  fast_forward: {
    doneFrom: 'end',
    prepare: (s) => changedChild(s).then(() => changes(s, `branches merge ${s.other} --fast-forward`, 'new')),
  },
  merge_script: {
    doneFrom: 'record',
    committedFrom: 'commit',
    async prepare(s) {
      await changedChild(s);
      writeFileSync(s.file, `${CHANGE};`);
      const { number } = await s.cli<{ number: number }>(
        `merge-requests create ${s.other} --title t --script ${s.file}`,
      );
      const { review_id: id } = await s.cli<{ review_id: string }>(`merge-requests review ${number}`);
      return changes(s, `merge-requests approve ${number} --review ${id}`, 'new');
    },
  },
  shard_init: { doneFrom: 'end', prepare: sharding(1, 'init') },
  shard_remove: { doneFrom: 'end', prepare: sharding(0, 'init', 'remove') },
  shard_split: { doneFrom: 'end', prepare: sharding(2, 'init', 's1/split') },
  shard_undo: { doneFrom: 'end', prepare: sharding(1, 'init', 's1/split', 's2/undo') },
  shard_cleanup: { doneFrom: 'end', isNeverDone: true, prepare: sharding(1, 'init', 's1/split', 'cleanup') },
  follow_copy: {
    doneFrom: 'start',
    async prepare(s) {
      const { source, follow } = await sourceOf(s);
      const isDone = async (): Promise<boolean> => {
        if (await createsProject(s, follow, s.other).isDone()) return true;
        await waitUntil(async () => (await source.replicationObjects()).length === 0, 'the source has no slot');
        return false;
      };
      return { run: follow, isDone };
    },
  },
  cutover: {
    doneFrom: 'end',
    async prepare(s) {
      await (await sourceOf(s)).follow();
      const path = `${await s.find('projects')}/follow`;
      const state = async () => (await s.api<{ follow: { state: string } }>('GET', path)).follow.state;
      const isSettled = async () => ['following', 'ended'].includes(await state());
      await waitUntil(isSettled, 'the copy is complete', 120_000);
      const isDone = async (): Promise<boolean> => {
        await waitUntil(isSettled, 'following has resumed or ended', 120_000);
        assert.equal(await s.note(s.other, s.other), 'old');
        return (await s.sql('SHOW transaction_read_only', s.other, s.other)) === 'off';
      };
      return { run: () => s.api('POST', `${path}/cutover`, {}), isDone };
    },
  },
  directory_import: {
    doneFrom: 'end',
    isNeverDone: true,
    async prepare(s) {
      const { postgres } = (await sourceOf(s)).source;
      await postgres.stop();
      return createsProject(s, () =>
        s.api('POST', '/projects/import', { import: { name: s.other, data_directory: postgres.dataDir } }),
      );
    },
  },
  dump_import: {
    doneFrom: 'end',
    prepare: (s) =>
      createsProject(s, async () => {
        const begun = await s.api<{ import: { id: string } }>('POST', '/database_imports', {
          import: { name: s.other },
        });
        const body = dumpOf(SCHEMA);
        const path = `/api/v2/database_imports/${begun.import.id}/dump?offset=0&size=${body.length}`;
        const headers = { authorization: `Bearer ${s.platform.apiKey}`, 'content-type': 'application/octet-stream' };
        await fetch(`http://127.0.0.1:${s.platform.httpPort}${path}`, { method: 'PUT', headers, body });
      }),
  },
  backup: {
    doneFrom: 'end',
    prepare: (s) => ({
      run: () => s.api('POST', '/backups', { backup: { directory: s.file, encrypt: false } }),
      async isDone() {
        const path = join(s.file, 'backup.json');
        return existsSync(path) && readFileSync(path, 'utf8').includes('finishedAtMs');
      },
    }),
  },
};
