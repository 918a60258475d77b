/** Makes random changes to the branches of a project, and remembers each state that a branch has had. */
import assert from 'node:assert/strict';
import type { RecoveryReport } from '../../../src/api/recovery/report.ts';
import type { Branch } from '../../../src/api/v2/branches.ts';
import type { TestPlatform } from '../../harness/platform.ts';
import { UPLOAD_INTERVAL_MS } from './lost-machines.ts';

interface State {
  /** Undefined while the branch does not exist. */
  readonly ids: readonly number[] | undefined;
  acknowledgedAtMs: number;
}

const STEPS = ['branch', 'merge', 'restore', 'delete', 'collect', 'write'] as const;

export class RandomHistory {
  readonly #platform: TestPlatform;
  readonly #random: (below: number) => number;
  readonly #states = new Map<string, State[]>();
  readonly #steps: string[] = [];
  #lastId: number;
  /** By the platform's own account, the object store has everything from before this time. */
  #storedAtMs = 0;

  private constructor(platform: TestPlatform, random: (below: number) => number, lastId: number) {
    this.#platform = platform;
    this.#random = random;
    this.#lastId = lastId;
  }

  /** The project `first` must have the table `log`, with the columns `id` and `filler`. */
  static async begin(platform: TestPlatform, random: (below: number) => number, lastId = 0): Promise<RandomHistory> {
    const history = new RandomHistory(platform, random, lastId);
    for (const { name } of await history.#branches()) {
      const isBare = await history.#cli('connection-string', name).then(
        () => false,
        () => true,
      );
      if (isBare) await history.#cli('endpoints', 'create', name);
      const text = await history.#sql(name, 'SELECT id FROM log ORDER BY id');
      history.#states.set(name, [{ ids: text === '' ? [] : text.split('\n').map(Number), acknowledgedAtMs: 0 }]);
    }
    return history;
  }

  get storedAtMs(): number {
    return this.#storedAtMs;
  }

  /** Without `index`, the kind of the step is random too. */
  async step(index = this.#random(STEPS.length)): Promise<void> {
    const kind = STEPS[index % STEPS.length]!;
    const name = this.#pick([...this.#states.keys()].filter((each) => this.#idsOf(each) !== undefined))!;
    this.#steps.push(`${kind} ${name}`);
    await this.#write(name);
    if (kind === 'branch') await this.#write(await this.#branch(name));
    else if (kind === 'merge') await this.#merge(name);
    else if (kind === 'restore') await this.#restore(name);
    else if (kind === 'delete') await this.#delete();
    else if (kind === 'collect') await this.#cli('storage', '--gc');
    const askedAtMs = Date.now();
    const { body } = await this.#platform.api('GET', '/object_store');
    const delayMs =
      (body as { object_store: { upload_delay_seconds: number } }).object_store.upload_delay_seconds * 1000;
    assert.ok(delayMs >= 0);
    this.#storedAtMs = askedAtMs - Math.max(delayMs, UPLOAD_INTERVAL_MS);
  }

  /** Asserts that each branch of `recovered` has a state that it has had, and none older than promised. */
  async continueOn(
    recovered: TestPlatform,
    report: RecoveryReport,
    { isLossless = false, transitMs = 0 } = {},
  ): Promise<RandomHistory> {
    const next = await RandomHistory.begin(recovered, this.#random, this.#lastId + 100);
    for (const [name, states] of this.#states) {
      const found = next.#idsOf(name);
      const printed = report.branches.find((each) => each.project_name === 'first' && each.name === name);
      const metadataAtMs = Date.parse(report.metadata_changed_at);
      const printedMs = Math.min(metadataAtMs, Date.parse(printed?.recovered_to ?? '') - transitMs || 0);
      const promisedMs = isLossless ? Date.now() : Math.max(this.#storedAtMs, printedMs);
      const allowed = states.slice(states.findLastIndex(({ acknowledgedAtMs }) => acknowledgedAtMs <= promisedMs));
      const facts = JSON.stringify({ name, found, promisedMs, states, steps: this.#steps, report });
      assert.ok(
        allowed.some(({ ids }) => ids?.join() === found?.join()),
        facts,
      );
    }
    return next;
  }

  async #write(name: string): Promise<void> {
    const id = ++this.#lastId;
    const filler = `string_agg(md5(n::text), '') FROM generate_series(1, ${this.#pick([1, 1, 300, 30_000])}) n`;
    await this.#change(name, [...this.#idsOf(name)!, id], () =>
      this.#sql(name, `INSERT INTO log SELECT ${id}, ${filler}`),
    );
  }

  async #branch(parent: string): Promise<string> {
    const name = `branch-${++this.#lastId}`;
    await this.#change(name, this.#idsOf(parent), () => this.#cli('branches', 'create', name, '--parent', parent));
    return name;
  }

  async #merge(target: string): Promise<void> {
    const source = await this.#branch(target);
    await this.#write(target);
    await this.#write(source);
    const merged = [...this.#idsOf(target)!, this.#lastId];
    await this.#change(target, merged, () => this.#cli('branches', 'merge', source, '--into', target));
  }

  async #restore(name: string): Promise<void> {
    const [ids, lsn] = [this.#idsOf(name), await this.#sql(name, 'SELECT pg_current_wal_flush_lsn()')];
    await this.#write(name);
    const backup = `backup-${this.#lastId}`;
    const restore = () => this.#cli('branches', 'restore', name, '--at', lsn, '--preserve-under-name', backup);
    await this.#change(backup, this.#idsOf(name), () => this.#change(name, ids, restore));
    await this.#cli('endpoints', 'create', backup);
    await this.#write(name);
  }

  async #delete(): Promise<void> {
    const all = await this.#branches();
    const leaves = all.filter(({ id, name }) => name !== 'main' && !all.some((each) => each.parent_id === id));
    const name = this.#pick(
      leaves
        .map((each) => each.name)
        .filter((each) => this.#states.has(each))
        .sort(),
    );
    if (name !== undefined)
      await this.#change(name, undefined, () => this.#cli('branches', 'delete', name, '--now', '--yes'));
  }

  async #change(name: string, ids: State['ids'], work: () => Promise<unknown>): Promise<void> {
    const state = { ids, acknowledgedAtMs: Infinity };
    this.#states.set(name, [...(this.#states.get(name) ?? [{ ids: undefined, acknowledgedAtMs: 0 }]), state]);
    await work();
    state.acknowledgedAtMs = Date.now() + 1;
  }

  #idsOf(name: string): State['ids'] {
    return this.#states.get(name)?.at(-1)!.ids;
  }

  #pick<T>(items: readonly T[]): T | undefined {
    return items[this.#random(items.length)];
  }

  async #branches(): Promise<Branch[]> {
    return JSON.parse(await this.#cli('branches', 'list', '-o', 'json')) as Branch[];
  }

  async #sql(name: string, text: string): Promise<string> {
    return this.#platform.psql(text, await this.#cli('connection-string', name));
  }

  async #cli(...args: string[]): Promise<string> {
    return (await this.#platform.cli([...args, '--project', 'first'])).stdout.trim();
  }
}
