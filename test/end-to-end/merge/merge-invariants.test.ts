/**
 * Runs a shop on a branch and its children, between random restores, migrations and merges. Each merge that succeeds
 * without an accepted conflict must keep the shop's invariants and every acknowledged row. To repeat a round, set
 * STRATA_TEST_SEED.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { Dice } from '../../../src/merge/testing/random-schemas.test-data.ts';
import { rounds, slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches } from './merged-branches.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const MERGES = 10;

const SHOP = `CREATE TABLE stock (item int PRIMARY KEY, n int); INSERT INTO stock VALUES (0, 100), (1, 100), (2, 100);
  CREATE TABLE orders (token text PRIMARY KEY, item int REFERENCES stock, net int);
  INSERT INTO orders VALUES ('first', 0, 1); UPDATE stock SET n = 99 WHERE item = 0;
  CREATE TABLE accounts (id int PRIMARY KEY, balance int); INSERT INTO accounts VALUES (0, 0), (1, 0), (2, 0);
  CREATE TABLE transfers (id serial PRIMARY KEY, payer int, payee int, token text);
  CREATE TABLE schema_migrations (version text PRIMARY KEY)`;
const MIGRATIONS = {
  gross: 'ALTER TABLE orders ADD gross int NOT NULL DEFAULT 0; UPDATE orders SET gross = net + 20',
  swap: `CREATE TABLE copy (LIKE orders INCLUDING ALL); INSERT INTO copy TABLE orders;
    ALTER TABLE orders RENAME TO orders_old; ALTER TABLE copy RENAME TO orders`,
};
const RULES = { 'stock.n': 'sum', 'accounts.balance': 'sum', 'transfers.id': 'renumber' } as const;
const BROKEN = `SELECT 'stock of ' || item FROM stock s
    WHERE n + (SELECT count(*) FROM orders WHERE item = s.item) <> 100
  UNION ALL SELECT 'balance of ' || id FROM accounts a
    WHERE balance <> (SELECT count(*) FILTER (WHERE payee = a.id) - count(*) FILTER (WHERE payer = a.id) FROM transfers)
  UNION ALL SELECT 'gross of ' || token FROM orders WHERE (to_jsonb(orders) ->> 'gross')::int <> net + 20`;

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
});
after(() => platform.destroy());

async function tokensOf(branch: string): Promise<string[]> {
  const text = await branches.run(branch, 'SELECT token FROM orders UNION ALL SELECT token FROM transfers');
  return text.split('\n').sort();
}

class Round {
  readonly steps: string[] = [];
  mergedCount = 0;
  readonly #dice: Dice;
  readonly #root: string;
  readonly #children: readonly string[];
  /** The earlier states of each branch, as LSNs. */
  readonly #past = new Map<string, string[]>();
  /** The rows that a restore of the root has discarded. A row's token begins with the branch that wrote it. */
  readonly #discarded = new Set<string>();

  constructor(seed: number) {
    this.#dice = new Dice(seed);
    this.#root = `root${seed}`;
    this.#children = [`ann${seed}`, `bob${seed}`];
  }

  async run(): Promise<void> {
    const [dice, root] = [this.#dice, this.#root];
    await branches.create(root);
    await branches.run(root, SHOP);
    for (const child of this.#children) {
      await this.#write(root);
      await branches.create(child, root);
    }
    for (let count = 0; count < MERGES; count++) {
      const child = dice.one(this.#children);
      await this.#write(child);
      if (dice.roll(3) === 0) await this.#restore(dice.one([root, root, child]));
      if (dice.roll(5) === 0) await this.#migrate(dice.one([[root], [child], [root, child]]));
      if (dice.roll(3) > 0) await this.#write(root);
      await (dice.roll(3) === 0 ? this.#merge(root, child) : this.#merge(child, root));
    }
    for (const name of [...this.#children, root]) await branches.suspend(name);
  }

  async #write(branch: string): Promise<void> {
    const lsn = await branches.run(branch, 'SELECT pg_current_wal_flush_lsn()');
    this.#past.set(branch, [...(this.#past.get(branch) ?? []), lsn]);
    const [token, at] = [`'${branch} ${this.steps.length}'`, this.#dice.roll(3)];
    const order = `json_build_object('token', ${token}, 'item', ${at}, 'net', ${at}, 'gross', ${at + 20})`;
    const sql = this.#dice.one([
      `INSERT INTO orders SELECT * FROM json_populate_record(NULL::orders, ${order});
       UPDATE stock SET n = n - 1 WHERE item = ${at}`,
      `INSERT INTO transfers (payer, payee, token) VALUES (${at}, ${(at + 1) % 3}, ${token});
       UPDATE accounts SET balance = balance + CASE id WHEN ${at} THEN -1 ELSE 1 END WHERE id <> ${(at + 2) % 3}`,
    ]);
    this.steps.push(`${token} at ${lsn}: ${sql.split(' ')[2]} ${at}`);
    await branches.run(branch, sql);
  }

  async #migrate(names: readonly string[]): Promise<void> {
    const [version, sql] = this.#dice.one(Object.entries(MIGRATIONS));
    for (const name of names) {
      if ((await branches.run(name, `SELECT 1 FROM schema_migrations WHERE version = '${version}'`)) !== '') continue;
      this.steps.push(`${name} migrates: ${version}`);
      await branches.run(name, `${sql}; INSERT INTO schema_migrations VALUES ('${version}')`);
    }
  }

  async #restore(branch: string): Promise<void> {
    const past = this.#past.get(branch)!;
    if (past.length === 0) return;
    const [lsn] = past.splice(this.#dice.roll(past.length));
    this.steps.push(`${branch} is restored to ${lsn}`);
    const had = await tokensOf(branch);
    await branches.restore(branch, lsn!);
    if (branch !== this.#root) return;
    for (const token of had) this.#discarded.add(token);
    for (const token of await tokensOf(branch)) this.#discarded.delete(token);
  }

  /** Merges without options, and after a conflict with the rules that describe the shop. */
  async #merge(source: string, into: string): Promise<void> {
    const child = source === this.#root ? into : source;
    const [theirs, ours] = [await tokensOf(source), await tokensOf(into)];
    let { conflicts } = await branches.merge(source, { into });
    if (conflicts.length > 0 && conflicts.every(({ kind }) => kind === 'update_update' || kind === 'insert_exists'))
      ({ conflicts } = await branches.merge(source, { into, rules: RULES }));
    this.steps.push(`${source} into ${into}: ${conflicts[0]?.message ?? conflicts[0]?.kind ?? 'merged'}`);
    const isKept = (token: string): boolean => !this.#discarded.has(token) || token.startsWith(child);
    const expected = conflicts.length > 0 ? ours : [...new Set([...theirs, ...ours])].filter(isKept).sort();
    assert.deepEqual([await branches.run(into, BROKEN), await tokensOf(into)], ['', expected], this.steps.join('\n'));
    if (into === this.#root) for (const token of expected) this.#discarded.delete(token);
    if (conflicts.length === 0) this.mergedCount++;
  }
}

test("after restores of both sides, a merge applies a branch's own changes, which its diff shows", async () => {
  const changedTables = async () => (await branches.diff('dev')).databases[0]!.tables.map(({ name }) => name);
  await branches.create('shop');
  await branches.run('shop', SHOP);
  const good = await branches.run('shop', 'SELECT pg_current_wal_flush_lsn()');
  await branches.run('shop', 'DELETE FROM orders');
  await branches.create('dev', 'shop');
  await branches.run('dev', 'INSERT INTO accounts VALUES (3, 0)');
  await branches.restore('shop', good);
  await branches.restoreAfter('dev', 'DELETE FROM stock');
  assert.deepEqual(await changedTables(), ['accounts']);
  assert.deepEqual((await branches.merge('dev', { into: 'shop' })).conflicts, []);
  assert.equal(await branches.run('shop', 'SELECT count(*), (SELECT token FROM orders) FROM accounts'), '4|first');
  await branches.run('dev', 'DELETE FROM accounts WHERE id = 3');
  assert.deepEqual(await changedTables(), ['accounts']);
});

test(`a merge keeps the invariants and rows of an application (seeds from ${SEED})`, slow(), async (t) => {
  for (let seed = SEED; seed < SEED + rounds(0, 10); seed++) {
    const round = new Round(seed);
    await round.run();
    t.diagnostic(`seed ${seed}: ${round.mergedCount} of ${MERGES} merges succeeded`);
  }
});
