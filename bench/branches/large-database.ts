/**
 * Takes one large database through following, a cutover, a branch, a cold start and masking, once each. Reports the
 * time and the platform's peak disk space for each step, as soon as they are known. STRATA_BENCH_GB is the size (10 by
 * default), and STRATA_BENCH_METHOD is the method of following (logical by default).
 *
 * The run needs about 4.5 times the size in free disk space. The source is deleted after the cutover, and the computes'
 * caches after each step. Those caches are limited to the size of the data meanwhile.
 */
import assert from 'node:assert/strict';
import { rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { FOLLOW_METHODS, type FollowMethod } from '../../src/api/follow/follower.ts';
import { readDiskSpace } from '../../src/base/disk/disk-space.ts';
import { formatBytes } from '../../src/base/format.ts';
import { type FollowedProject, request } from '../../test/end-to-end/follow/followed-platform.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { DISK_PARTS } from '../harness/disk-account.ts';
import type { Row } from '../harness/measure.ts';
import { BenchedPlatform } from '../harness/strata.ts';
import { createSource, startFollowing } from './follow.ts';
import { COLUMNS, createPeople, ROWS_PER_GB } from './masks.ts';
import { withPeakUsage } from './peak-usage.ts';

const DISK_FACTOR = 4.5;
const CACHES_MB_MIN = 1024;
const FIRST_ROW = 'SELECT n FROM people WHERE id = 1';

export async function largeDatabase({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const gigabytes = Number(process.env['STRATA_BENCH_GB'] ?? (quick ? 0.02 : 10));
  assert(gigabytes > 0, 'STRATA_BENCH_GB must be a positive number of gigabytes');
  const method = FOLLOW_METHODS.find((each) => each === (process.env['STRATA_BENCH_METHOD'] ?? 'logical'));
  assert(method !== undefined, `STRATA_BENCH_METHOD must be ${FOLLOW_METHODS.join(' or ')}`);
  const neededBytes = gigabytes * 1e9 * DISK_FACTOR;
  assert(
    readDiskSpace(tmpdir()).freeBytes >= neededBytes,
    `${tmpdir()} needs ${formatBytes(neededBytes)} of free space: set TMPDIR, or lower STRATA_BENCH_GB`,
  );
  const caches = `${Math.max(CACHES_MB_MIN, Math.round(gigabytes * 1000))}MB`;
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1', '--compute-disk', caches] });
  try {
    const run = new Run(platform, await BenchedPlatform.of(platform), gigabytes, quick);
    const project = await run.follow(method);
    await run.branch(project);
    await run.startCold(project, method);
    await run.mask(project);
    return run.rows;
  } finally {
    await platform.destroy();
  }
}

class Run {
  readonly rows: Row[] = [];
  readonly #platform: TestPlatform;
  readonly #benched: BenchedPlatform;
  readonly #gigabytes: number;
  readonly #rowCount: number;
  readonly #idleMs: number | undefined;

  constructor(platform: TestPlatform, benched: BenchedPlatform, gigabytes: number, quick: boolean) {
    [this.#platform, this.#benched, this.#gigabytes] = [platform, benched, gigabytes];
    this.#rowCount = Math.round(gigabytes * ROWS_PER_GB);
    this.#idleMs = quick ? 1_000 : undefined;
  }

  /** The project's branch gets the name of the method. */
  async follow(method: FollowMethod): Promise<FollowedProject> {
    const platform = this.#platform;
    await using source = await createSource({ wal_level: 'minimal', max_wal_senders: '0' });
    await source.sql(createPeople(this.#rowCount));
    await source.postgres.stop();
    await source.start({ wal_level: 'logical', max_wal_senders: '10' });
    const project = await this.#step(`first copy, ${method}`, () => startFollowing({ source, platform, method }));
    await this.#step('cutover without checksums, to the first row', async () => {
      const [body, accepted] = [{ checksums: false, watch_seconds: 0 }, { accept_connected_writers: true }];
      await request(platform, 'POST /projects/:project/follow/cutover', { project: project.id, body, accepted });
      await platform.psql(FIRST_ROW, await project.connectionString(method));
    });
    const buffers = await platform.psql('SHOW shared_buffers', await project.connectionString(method));
    console.error(`shared_buffers after the cutover: ${buffers}`);
    return project;
  }

  async branch(project: FollowedProject): Promise<void> {
    await this.#step('backlog of storage after the copy', () => this.#benched.caughtUp(this.#idleMs), true);
    const { id, uri } = await this.#step('new branch, to the first row', async () => {
      const child = await project.child('child');
      await this.#platform.psql(FIRST_ROW, child.uri);
      return child;
    });
    await this.#step("that branch's first scan", () => this.#scan(uri));
    const branch = { project: project.id, branch: id, query: { hard_delete: true } };
    await request(this.#platform, 'DELETE /projects/:project/branches/:branch', branch);
  }

  async startCold(project: FollowedProject, branch: string): Promise<void> {
    const uri = await project.connectionString(branch);
    await this.#dropCaches();
    await this.#step('cold start, to the first row', () => this.#platform.psql(FIRST_ROW, uri));
    await this.#step('first scan after it', () => this.#scan(uri));
  }

  async mask(project: FollowedProject): Promise<void> {
    await this.#dropCaches();
    const rules = join(this.#platform.dataDir, 'masks.json');
    writeFileSync(rules, JSON.stringify({ databases: { shop: { tables: { people: COLUMNS } } } }));
    const command = ['branches', 'create', 'safe', '--masked', rules, '--project', project.id];
    await this.#step('masked copy with five masked columns', () => this.#platform.cli(command));
    await this.#step('backlog of storage after masking', () => this.#benched.caughtUp(this.#idleMs), true);
  }

  async #scan(uri: string): Promise<void> {
    assert.equal(Number(await this.#platform.psql('SELECT count(n) FROM people', uri)), this.#rowCount);
  }

  /** A clean stop leaves no commit that only a compute has. */
  async #dropCaches(): Promise<void> {
    const { dataDir, runDir } = this.#platform;
    await this.#platform.stop();
    for (const parent of [dataDir, runDir]) rmSync(join(parent, 'computes'), { recursive: true, force: true });
    await this.#platform.start();
  }

  /** If `timesItself` is true, the result of `work` is the time to report, in milliseconds. */
  async #step<T>(what: string, work: () => Promise<T>, timesItself = false): Promise<T> {
    const { pid, dataDir: directory } = this.#platform;
    const { value, ms, diskBytes } = await withPeakUsage({ pid, directory }, async () => {
      const startMs = performance.now();
      return { value: await work(), ms: performance.now() - startMs };
    });
    const account = this.#benched.diskAccount();
    const large = DISK_PARTS.filter((part) => account[part] > diskBytes / 50);
    const parts = large.map((part) => `${part} ${formatBytes(account[part])}`).join(', ');
    const question = `${this.#gigabytes} GB: ${what}`;
    const seconds = (timesItself ? Number(value) : ms) / 1000;
    const note = `peak disk ${formatBytes(diskBytes)}; at the end: ${parts}`;
    this.rows.push({ question, unit: 's', vanilla: undefined, strata: seconds, isRate: false, note });
    console.error(`${question}: ${seconds.toFixed(1)} s (${note})`);
    return value;
  }
}
