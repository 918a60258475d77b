/**
 * The steps of the test that builds a random tree of branches. A round runs a fixed set of steps, in random order and
 * on random branches.
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { DESCRIPTION_FILE, limitBase } from '../../../src/compute/pgdata/base-files.ts';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { waitUntil } from '../../harness/platform.ts';
import { CHECK_FUNCTIONS, checkPages, checkRows, physicalDigest, valueOf } from './tree-checks.ts';
import { checkLedger, CREATE_LEDGER, keepBusy, LEDGER } from './tree-ledger.ts';
import { beginTransaction, changeRows, createTable, deleteTail, endTransaction, pick, truncate } from './tree-model.ts';
import type { Contents, Random, Table } from './tree-model.ts';
import type { Endpoint, TreePlatform } from './tree-platform.ts';

interface Branch {
  readonly id: string;
  readonly name: string;
  readonly parent: Branch | undefined;
  readonly primary: Endpoint;
  readonly contents: Contents;
  replica?: Endpoint;
  /** Start time of the postmaster that the last session connected to. */
  startedAt?: string;
  /** True if the branch is new or has crashed. The test then expects the unlogged table to be empty. */
  isCold: boolean;
}

interface Point {
  readonly branch: Branch;
  readonly lsn: string;
  readonly contents: Contents;
}

type Step = (branch: Branch) => Promise<void>;

const BRANCHES_MAX = 6;
/**
 * The fixed OID of the database copy that the test creates repeatedly. Each new copy therefore reuses the relation file
 * names of the previous one.
 */
const COPY_OID = 77777;
/** A size limit for bases (shared page caches). One check of the test's tables reads more pages than this. */
const BASE_LIMIT_PAGES = 256;

/** What happens to a parent's compute while its new branch borrows pages from it. */
export const LENDER_FATES = [
  'keeps writing',
  'evicts pages',
  'restarts',
  'is killed',
  'was suspended before the branch started',
  'loses its cache',
] as const;
type LenderFate = (typeof LENDER_FATES)[number];

export class RandomTree {
  /** A log of the steps taken, for the failure message. */
  readonly history: string[] = [];
  /** Number of table pages that the final checks read from bases (shared page caches). */
  sharedPages = 0;
  /** Number of pages that new branches read from the files of their parents' computes. */
  borrowedPages = 0;
  readonly #world: TreePlatform;
  readonly #random: Random;
  #branches: Branch[] = [];
  #points: Point[] = [];
  #branchCount = 0;

  constructor(world: TreePlatform, random: Random) {
    this.#world = world;
    this.#random = random;
  }

  async begin(): Promise<void> {
    const kinds = ['plain', 'plain', 'plain', 'indexed', 'unlogged'] as const;
    const tables = kinds.map((kind, index): Table => ({ name: `${kind}${index}`, kind, rows: new Map() }));
    const contents: Contents = { tables, prepared: [], copy: undefined, lastSequenceValue: 0 };
    const root: Branch = { ...(await this.#world.root()), name: 'main', parent: undefined, contents, isCold: false };
    this.#branches = [root];
    await this.#world.session(root.primary, async (client) => {
      const admin = await this.#world.platform.connectAdmin(root.primary.id);
      await admin.query(CHECK_FUNCTIONS).finally(() => admin.end());
      await client.query('CREATE SEQUENCE counter; CREATE TABLE ticks AS SELECT 0 AS n');
      await client.query(CREATE_LEDGER);
      for (const table of tables) await client.query(createTable(this.#random, table));
      await this.#mark(root, client);
      for (const table of tables) await client.query(changeRows(this.#random, table));
      await client.query('VACUUM plain0');
    });
    // Drop the compute's cache and all bases (shared page caches), so that the next compute gets a base that includes
    // the new tables.
    await this.#suspend(root, 'drop cache');
    this.#world.deleteBases();
    await this.#check(root);
  }

  async round(length: 'short' | 'full'): Promise<void> {
    const deck = Object.entries(this.#steps).flatMap(([name, [short, full, step]]) =>
      Array.from({ length: { short, full }[length] }, () => ({ name, step })),
    );
    while (deck.length > 0) {
      const { name, step } = deck.splice(this.#random(deck.length), 1)[0]!;
      const branch = pick(this.#random, this.#branches);
      this.history.push(`${branch.name}: ${name}`);
      await step(branch);
    }
  }

  /** Creates a branch of a random branch, and checks the pages that it borrows from its parent's compute. */
  async borrow(fate: LenderFate): Promise<void> {
    const parent = pick(this.#random, this.#branches);
    this.history.push(`${parent.name}: branch that borrows, while this parent ${fate}`);
    await this.#borrow(parent, fate);
  }

  /** Checks each branch in its current state, and after cold starts with and without a base. */
  async end(): Promise<void> {
    for (const branch of this.#branches) {
      this.history.push(`${branch.name}: final check`);
      await this.#check(branch, branch.contents.tables);
      const restart = async (): Promise<{ digest: string; sharedPages: number }> => {
        await this.#suspend(branch, 'drop cache');
        return this.#session(branch, async (client) => {
          const logged = branch.contents.tables.filter(({ kind }) => kind !== 'unlogged');
          const digest = await physicalDigest(client, logged);
          return { digest, sharedPages: await this.#world.sharedPages(branch.primary, client, logged) };
        });
      };
      const withBase = await restart();
      this.sharedPages += withBase.sharedPages;
      assert.deepEqual(await this.#world.withoutBases(restart), { digest: withBase.digest, sharedPages: 0 });
    }
  }

  /**
   * The steps of the random branch test, by name. Each entry has the number of times that the step runs in a short
   * round, the number in a full round, and the step's function.
   */
  readonly #steps: Readonly<Record<string, readonly [short: number, full: number, step: Step]>> = {
    write: [3, 5, (branch) => this.#write(branch, (table) => [changeRows(this.#random, table)])],
    transaction: [1, 2, (branch) => this.#transaction(branch)],
    vacuum: [1, 2, (branch) => this.#write(branch, ({ name }) => [`VACUUM (FREEZE ${this.#random(2)}) ${name}`])],
    'vacuum and restart with the cache': [1, 2, (branch) => this.#vacuumAndRestart(branch)],
    'shrink and grow': [1, 1, (branch) => this.#write(branch, (table) => this.#shrinkAndGrow(table))],
    rewrite: [1, 2, (branch) => this.#write(branch, (table) => [this.#rewrite(table)])],
    'copy the database': [1, 2, (branch) => this.#copyDatabase(branch)],
    'branch with open transactions': [2, 3, (branch) => this.#branchAtHead(branch)],
    'branch that borrows': [0, 1, (branch) => this.#borrow(branch, pick(this.#random, LENDER_FATES))],
    'branch in the past': [1, 1, () => this.#branchInThePast()],
    'point-in-time endpoint': [0, 1, () => this.#checkPoint()],
    replica: [1, 1, (branch) => this.#addReplica(branch)],
    'restart without the cache': [
      0,
      2,
      (branch) => this.#suspend(branch, 'drop cache').then(() => this.#check(branch)),
    ],
    'kill the compute': [0, 1, (branch) => this.#kill(branch)],
    'kill the compute during a fill': [1, 1, (branch) => this.#killDuringFill(branch)],
    'kill the pageserver': [0, 1, (branch) => this.#killPageserver(branch)],
    'delete the bases': [0, 1, (branch) => this.#deleteBases(branch)],
    'evict shared pages': [1, 1, (branch) => this.#evict(branch)],
    'evict written pages': [1, 1, (branch) => this.#evictWritten(branch)],
    'collect garbage': [0, 1, (branch) => this.#collectGarbage(branch)],
  };

  async #session<T>(branch: Branch, work: (client: Client) => Promise<T>): Promise<T> {
    return this.#world.session(branch.primary, async (client) => {
      const startedAt = await valueOf(client, 'SELECT pg_postmaster_start_time()::text');
      const unlogged = branch.contents.tables.find(({ kind }) => kind === 'unlogged')!;
      // After a restart, accept an empty unlogged table, because the compute may have been stopped uncleanly.
      const isLost = async (): Promise<boolean> =>
        !(await valueOf<boolean>(client, `SELECT EXISTS (TABLE ${unlogged.name})`));
      if (branch.isCold || (startedAt !== branch.startedAt && (await isLost()))) unlogged.rows = new Map();
      [branch.startedAt, branch.isCold] = [startedAt, false];
      return work(client);
    });
  }

  /** Commits a small update, which forces all earlier WAL to be flushed. Returns the LSN after the commit. */
  async #flush(client: Client): Promise<string> {
    await client.query('UPDATE ticks SET n = n + 1');
    return valueOf(client, 'SELECT pg_current_wal_lsn()');
  }

  async #mark(branch: Branch, client: Client): Promise<void> {
    this.#points.push({ branch, lsn: await this.#flush(client), contents: structuredClone(branch.contents) });
  }

  async #advanceSequence({ contents }: Branch, client: Client): Promise<void> {
    const value = Number(await valueOf(client, `SELECT nextval('counter')`));
    assert(value > contents.lastSequenceValue, `the sequence returned ${value} after ${contents.lastSequenceValue}`);
    contents.lastSequenceValue = value;
  }

  /** Ends the prepared transactions that hold locks on these tables. */
  async #unlock({ contents }: Branch, client: Client, tables: readonly Table[]): Promise<void> {
    for (const pending of contents.prepared.filter(({ table }) => tables.some(({ name }) => name === table))) {
      await client.query(`${endTransaction(this.#random, contents, pending)} PREPARED '${pending.table}'`);
      contents.prepared = contents.prepared.filter((other) => other !== pending);
    }
  }

  async #write(branch: Branch, statementsFor: (table: Table) => readonly string[]): Promise<void> {
    await this.#session(branch, async (client) => {
      const table = pick(this.#random, branch.contents.tables);
      await this.#unlock(branch, client, [table]);
      for (const statement of statementsFor(table)) {
        this.history.push(`    ${statement.replace(/\s+/g, ' ').slice(0, 110)}`);
        await client.query(statement);
      }
      await this.#advanceSequence(branch, client);
      await this.#mark(branch, client);
      // Check the rows only half of the time. The check reads the table, which sets hint bits, and the test must also
      // create branches from pages without hint bits.
      if (this.#random(2) === 0) await checkRows(client, table);
    });
  }

  #transaction(branch: Branch): Promise<void> {
    return this.#write(branch, (table) => {
      const { sql, pending } = beginTransaction(this.#random, table);
      return [sql, endTransaction(this.#random, branch.contents, pending)];
    });
  }

  #shrinkAndGrow(table: Table): string[] {
    return [deleteTail(this.#random, table), `VACUUM ${table.name}`, changeRows(this.#random, table)];
  }

  #rewrite(table: Table): string {
    return pick(this.#random, [
      () => truncate(this.#random, table),
      () => `DROP TABLE ${table.name}; ${createTable(this.#random, table)}`,
      () => `VACUUM FULL ${table.name}`,
      () => `REINDEX TABLE ${table.name}`,
    ])();
  }

  /**
   * Vacuums the tables, restarts the compute with its kept cache, and checks the branch. The restart empties shared
   * buffers, so the check reads the pages that the compute wrote to its files.
   */
  async #vacuumAndRestart(branch: Branch): Promise<void> {
    await this.#session(branch, async (client) => {
      const names = branch.contents.tables.map(({ name }) => name);
      await client.query(`VACUUM (TRUNCATE false) ${names.join()}`);
      await this.#advanceSequence(branch, client);
      await this.#advanceSequence(branch, client);
      await this.#flush(client);
    });
    await this.#suspend(branch, 'keep cache');
    await this.#check(branch, branch.contents.tables);
  }

  async #copyDatabase(branch: Branch): Promise<void> {
    await this.#session(branch, async (client) => {
      await this.#unlock(branch, client, branch.contents.tables);
      await client.query('DROP DATABASE IF EXISTS copy WITH (FORCE)');
      await client.query(`CREATE DATABASE copy TEMPLATE stratadb STRATEGY FILE_COPY OID ${COPY_OID}`);
      branch.contents.copy = structuredClone(branch.contents.tables.filter(({ kind }) => kind !== 'unlogged'));
      await this.#mark(branch, client);
    });
  }

  async #addBranch(parent: Branch, contents: Contents, lsn?: string): Promise<Branch> {
    const name = `b${++this.#branchCount}`;
    this.history.push(`    ${name} from ${parent.name} at ${lsn ?? 'its head'}`);
    const created = await this.#world.createBranch(name, parent.id, lsn);
    const branch = { ...created, name, parent, contents: structuredClone(contents), isCold: true };
    this.#branches.push(branch);
    return branch;
  }

  async #pruneTree(): Promise<void> {
    if (this.#branches.length <= BRANCHES_MAX) return;
    const leaves = this.#branches.filter((branch) => this.#branches.every(({ parent }) => parent !== branch));
    const leaf = pick(this.#random, leaves);
    this.history.push(`    delete ${leaf.name}`);
    await this.#world.deleteBranch(leaf.id);
    this.#branches = this.#branches.filter((branch) => branch !== leaf);
    this.#points = this.#points.filter(({ branch }) => branch !== leaf);
  }

  /**
   * Creates a branch at the parent's head, while the parent has one prepared and one open transaction. Afterwards, ends
   * the open transaction on the parent, and reads that transaction's rows there.
   */
  async #branchAtHead(parent: Branch): Promise<void> {
    await this.#check(await this.#duringTransactions(parent, () => this.#addBranch(parent, parent.contents)));
    await this.#pruneTree();
  }

  /** Runs `create` while `parent` has one prepared and one open transaction, and then ends at least the open one. */
  async #duringTransactions<T>(parent: Branch, create: () => Promise<T>, beforehand?: Step): Promise<T> {
    const { contents } = parent;
    const logged = contents.tables.filter(({ kind }) => kind !== 'unlogged');
    const [first, second] = [0, 1].map(() => logged.splice(this.#random(logged.length), 1)[0]!) as [Table, Table];
    return this.#session(parent, async (client) => {
      await this.#unlock(parent, client, [first, second]);
      const prepared = beginTransaction(this.#random, first);
      await client.query(`${prepared.sql}; PREPARE TRANSACTION '${first.name}'`);
      contents.prepared.push(prepared.pending);
      const open = beginTransaction(this.#random, second);
      await client.query(open.sql);
      await beforehand?.(parent);
      await this.#session(parent, (other) => this.#mark(parent, other));
      const created = await create();
      await client.query(endTransaction(this.#random, contents, open.pending));
      if (this.#random(2) === 0) await this.#unlock(parent, client, [first]);
      for (const table of [first, second]) await checkRows(client, table);
      return created;
    });
  }

  /**
   * Creates a branch that borrows pages from its parent's compute. The parent changes its pages before the branch
   * starts, and again while the branch reads them. It is usually busy throughout. The branch must have the expected
   * rows and intact pages, and must equal a compute that fetches every page from the pageserver.
   */
  async #borrow(parent: Branch, fate: LenderFate): Promise<void> {
    const world = this.#world;
    // Put the parent's pages partly in its base and partly in its own files. Read them, so that they have hint bits.
    await this.#check(parent);
    await this.#disturb(parent, 2);
    await this.#session(parent, (client) => world.requireNewBase(client));
    const calmDown = this.#random(4) > 0 ? keepBusy(world, parent.primary) : async () => {};
    const name = `b${++this.#branchCount}`;
    const { id, contents } = await this.#duringTransactions(
      parent,
      async () => ({ id: await world.createIdleBranch(name, parent.id), contents: structuredClone(parent.contents) }),
      // Without this checkpoint, the pages of the unfinished transactions are dirty at the branch point.
      async () => void (this.#random(2) === 0 && (await this.#session(parent, (client) => client.query('CHECKPOINT')))),
    );
    await this.#disturb(parent, this.#random(3));
    if (fate === 'was suspended before the branch started') {
      await calmDown();
      await this.#suspend(parent, 'keep cache');
    }
    const child: Branch = { id, name, parent, primary: await world.createPrimary(id), contents, isCold: true };
    this.#branches.push(child);
    await world.session(child.primary, () => world.untilBorrowing(child.primary));
    // Otherwise, the first reads race with the lender's writes.
    if (this.#random(3) > 0) await world.untilLenderHasWritten(child.primary);

    const logged = contents.tables.filter(({ kind }) => kind !== 'unlogged');
    const digestOf = (client: Client): Promise<string> => physicalDigest(client, [...logged, LEDGER]);
    const check = (tables: readonly Table[]): Promise<void> =>
      world.session(child.primary, async (client) => {
        await this.#checkLogged(client, tables);
        for (const table of tables) await checkPages(client, table);
      });
    // The branch reads each table from disk only once, so check one table before, two during and one after the change.
    const order = [...logged].map((_, index) => logged[(index + this.#branchCount) % logged.length]!);
    await check(order.slice(0, 1));
    await world.session(child.primary, checkLedger);
    await calmDown();
    await Promise.all([check(order.slice(1, 3)), this.#meetFate(parent, fate)]);
    await check(order.slice(3));
    const digest = await world.session(child.primary, digestOf);
    this.borrowedPages += world.cacheUse(child.primary).borrowed;

    // Restart with the kept cache, which must borrow again, and whose hint-only writes must have done no harm.
    await this.#suspend(child, 'keep cache');
    await check(logged);
    await this.#suspend(child, 'drop cache');
    const fetched = await world.withoutBases(() => world.session(child.primary, digestOf));
    assert.equal(world.cacheUse(child.primary).borrowed, 0);
    assert.equal(digest, fetched, `${name} equals a compute that does not borrow`);

    // Write to borrowed pages, and check that the pageserver can replay that WAL on its own versions of the pages.
    await this.#suspend(child, 'drop cache');
    await this.#disturb(child, 1);
    await this.#suspend(child, 'drop cache');
    await this.#check(child);
    await this.#pruneTree();
  }

  /** Makes `count` random changes: writes, vacuums, truncations, drops and rewrites. */
  async #disturb(branch: Branch, count: number): Promise<void> {
    for (let done = 0; done < count; done++) {
      await this.#write(
        branch,
        pick(this.#random, [
          (table: Table) => [changeRows(this.#random, table)],
          (table: Table) => [changeRows(this.#random, table), `VACUUM (FREEZE ${this.#random(2)}) ${table.name}`],
          (table: Table) => this.#shrinkAndGrow(table),
          (table: Table) => [this.#rewrite(table)],
        ]),
      );
    }
  }

  async #meetFate(lender: Branch, fate: LenderFate): Promise<void> {
    if (fate === 'evicts pages') return this.#evictChanged(lender);
    if (fate === 'is killed') return this.#kill(lender);
    if (fate === 'restarts') await this.#suspend(lender, 'keep cache');
    if (fate === 'loses its cache') await this.#suspend(lender, 'drop cache');
    await this.#disturb(lender, 2);
    await this.#check(lender);
    await this.#session(lender, (client) => client.query('CHECKPOINT'));
  }

  /**
   * Picks a random past state of a branch. In two of three cases, it also creates a base (shared page cache) at a later
   * LSN of that branch. This tests that a compute at the past state does not use the newer pages.
   */
  async #pointBeforeNewBase(): Promise<Point> {
    if (this.#points.length === 0) await this.#transaction(pick(this.#random, this.#branches));
    const point = pick(this.#random, this.#points);
    if (this.#random(3) > 0) {
      await this.#suspend(point.branch, 'drop cache');
      this.#world.deleteBases();
      await this.#check(point.branch);
    }
    return point;
  }

  async #branchInThePast(): Promise<void> {
    const { branch, contents, lsn } = await this.#pointBeforeNewBase();
    await this.#check(await this.#addBranch(branch, contents, lsn));
    await this.#pruneTree();
  }

  async #checkPoint(): Promise<void> {
    const { branch, contents, lsn } = await this.#pointBeforeNewBase();
    this.history.push(`    ${branch.name} at ${lsn}`);
    await this.#world.session(branch.primary, (client) => this.#checkLogged(client, contents.tables), { lsn });
  }

  /** Adds a read replica, which keeps replaying the changes that later test steps make on its branch. */
  async #addReplica(branch: Branch): Promise<void> {
    if (branch.replica !== undefined) await this.#world.suspend(branch.replica, 'keep cache');
    branch.replica ??= await this.#world.createReplica(branch.id);
    await this.#checkReplica(branch, branch.replica);
    await this.#transaction(branch);
    await this.#checkReplica(branch, branch.replica);
  }

  async #suspend(branch: Branch, cache: 'keep cache' | 'drop cache'): Promise<void> {
    await this.#world.suspend(branch.primary, cache);
  }

  async #kill(branch: Branch): Promise<void> {
    await this.#session(branch, async (client) => {
      const table = pick(this.#random, branch.contents.tables);
      await this.#unlock(branch, client, [table]);
      await client.query(beginTransaction(this.#random, table).sql);
      await this.#session(branch, (other) => this.#flush(other));
      await this.#world.killCompute(branch.primary);
    });
    branch.isCold = true;
    await this.#check(branch);
  }

  /**
   * Kills a compute while it is fetching pages into a new base (shared page cache). The next compute must be able to
   * use the same, partly filled base.
   */
  async #killDuringFill(branch: Branch): Promise<void> {
    await this.#suspend(branch, 'drop cache');
    this.#world.deleteBases();
    const delayMs = this.#random(20);
    await this.#session(branch, async (client) => {
      const pid = await valueOf<number>(client, 'SELECT pg_backend_pid()');
      const scans = branch.contents.tables.map(({ name }) => `SELECT count(*) FROM ${name};`);
      const scanning = client.query(scans.join('')).catch(() => {});
      await Promise.all([scanning, sleep(delayMs).then(() => this.#world.killCompute(branch.primary, pid))]);
    });
    branch.isCold = true;
    await this.#check(branch);
  }

  /** Kills the pageserver while the compute is fetching pages. */
  async #killPageserver(branch: Branch): Promise<void> {
    await this.#suspend(branch, 'drop cache');
    if (this.#random(2) === 0) this.#world.deleteBases();
    await this.#session(branch, (client) =>
      Promise.all([this.#checkLogged(client, branch.contents.tables), this.#world.killPageserver()]),
    );
  }

  /**
   * Tests that a branch stays correct after all bases (shared page caches) are deleted. In half of the cases, the
   * branch's compute is running during the deletion.
   */
  async #deleteBases(branch: Branch): Promise<void> {
    await this.#suspend(branch, 'keep cache');
    if (this.#random(2) === 0) await this.#session(branch, async () => {});
    this.#world.deleteBases();
    await this.#check(branch);
  }

  /** Forces eviction from bases (shared page caches), by having two computes read more than the bases may hold. */
  async #evict(branch: Branch): Promise<void> {
    const readers = [...new Set([branch, pick(this.#random, this.#branches)])];
    for (const reader of readers) await this.#suspend(reader, 'drop cache');
    this.#world.deleteBases();
    for (const reader of readers) await this.#session(reader, async () => {});
    const bases = this.#world.baseDirectories().filter((directory) => existsSync(join(directory, DESCRIPTION_FILE)));
    // Keep reapplying the small size limit to the bases (shared page caches), because the platform's disk budget
    // overwrites it every second.
    const limit = (): void => bases.forEach((directory) => limitBase(directory, BASE_LIMIT_PAGES));
    const limiting = setInterval(limit, 20);
    limit();
    await Promise.all(readers.map((reader) => this.#check(reader))).finally(() => clearInterval(limiting));
  }

  /**
   * Modifies pages, and then evicts them from the compute's cache as compute/pgdata/page-cleaning.ts does. After a
   * restart, the compute must fetch those pages from storage.
   */
  async #evictWritten(branch: Branch): Promise<void> {
    await this.#suspend(branch, 'drop cache');
    await this.#evictChanged(branch);
    await this.#suspend(branch, 'keep cache');
    await this.#check(branch);
  }

  /** Modifies pages, and evicts them and all other evictable pages from the running compute's files. */
  async #evictChanged(branch: Branch): Promise<void> {
    await this.#session(branch, async (client) => {
      const table = branch.contents.tables[this.#random(3)]!;
      await this.#unlock(branch, client, [table]);
      await client.query(`${changeRows(this.#random, table)}; UPDATE ${table.name} SET v = v WHERE id % 30 = 0`);
      const admin = await this.#world.platform.connectAdmin(branch.primary.id);
      const command = (name: string): Promise<string> => valueOf(admin, `SELECT pg_read_file('strata-pages/${name}')`);
      try {
        await admin.query('CHECKPOINT');
        await command('grow');
        await command('settle');
        const lsn = parseLsn(await this.#flush(client));
        assert(Number(await command(`clean/${lsn.toString(16)}`)) > 0, 'written pages can be evicted');
        await command('trim/8192');
        await command('trim/0');
      } finally {
        await admin.end();
      }
    });
  }

  /**
   * Tests that a running compute can still fetch its pages after the pageserver's garbage collection. The compute
   * starts with an empty cache, and reads the tables only after the collection. As a side effect, other branches' bases
   * (shared page caches) can be left at LSNs that the pageserver no longer has.
   */
  async #collectGarbage(branch: Branch): Promise<void> {
    await this.#suspend(branch, 'drop cache');
    await this.#session(branch, async () => {});
    await this.#world.collectGarbage();
    this.#points = [];
    await this.#check(branch);
  }

  async #checkLogged(client: Client, tables: readonly Table[]): Promise<void> {
    for (const table of tables.filter(({ kind }) => kind !== 'unlogged')) await checkRows(client, table);
  }

  async #checkReplica(branch: Branch, replica: Endpoint): Promise<void> {
    const lsn = await this.#session(branch, (client) => this.#flush(client));
    await this.#world.session(replica, async (client) => {
      const hasReplayed = (): Promise<boolean> => valueOf(client, `SELECT pg_last_wal_replay_lsn() >= '${lsn}'`);
      await waitUntil(hasReplayed, `the replica of ${branch.name} has replayed ${lsn}`, 180_000);
      await this.#checkLogged(client, branch.contents.tables);
    });
  }

  /**
   * Checks that every table of the branch has the rows that the test expects. Also checks the pages of the tables in
   * `inspected` for corruption.
   */
  async #check(branch: Branch, inspected: readonly Table[] = []): Promise<void> {
    const { tables, copy } = branch.contents;
    await this.#session(branch, async (client) => {
      await this.#checkLogged(client, tables);
      for (const table of inspected) await checkPages(client, table);
      await checkRows(
        client,
        tables.find(({ kind }) => kind === 'unlogged')!,
      );
      await this.#advanceSequence(branch, client);
      await this.#flush(client);
    });
    if (copy !== undefined) {
      const table = pick(this.#random, copy);
      await this.#world.session(branch.primary, (client) => this.#checkLogged(client, [table]), { database: 'copy' });
    }
    if (branch.replica !== undefined) await this.#checkReplica(branch, branch.replica);
  }
}
