/**
 * Tests the merge's own checks of foreign keys and deferrable constraints, which its session does not enforce. Includes
 * cases with a concurrent uncommitted write.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { MergeOutcome, Resolution } from '../../api/row-comparison.ts';
import { mergeDatabases } from '../merge-databases.ts';

interface Case {
  readonly base: string;
  readonly theirs: string;
  readonly ours?: string;
  /** SQL that a client runs in a transaction. The client commits once the merge waits for it or has ended. */
  readonly client?: string;
  /** The kind and name of each violated constraint. Empty if the merge succeeds. */
  readonly breaks: readonly string[];
}

const FAMILY =
  'CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int PRIMARY KEY, parent int ' +
  'REFERENCES parent); INSERT INTO parent VALUES (1), (2)';

/** A schema with a temporal foreign key. Each room is open during two adjacent ranges. */
const STAYS = `CREATE TABLE rooms (id int4range, open int4range, PRIMARY KEY (id, open WITHOUT OVERLAPS));
  CREATE TABLE stays (id int PRIMARY KEY, room int4range, during int4range, FOREIGN KEY (room, PERIOD during)
    REFERENCES rooms (id, PERIOD open));
  INSERT INTO rooms VALUES ('[1,2)', '[10,20)'), ('[1,2)', '[20,30)'), ('[2,3)', '[10,20)'), ('[2,3)', '[20,30)')`;

const CASES: Readonly<Record<string, Case>> = {
  'a concurrent client inserts the same value into a deferrable key': {
    base: 'CREATE TABLE t (id int CONSTRAINT t_key PRIMARY KEY DEFERRABLE)',
    theirs: 'INSERT INTO t VALUES (3)',
    client: 'INSERT INTO t VALUES (3)',
    breaks: ['unique t_key'],
  },
  'a concurrent client inserts a different value into a deferrable key': {
    base: 'CREATE TABLE t (id int CONSTRAINT t_key PRIMARY KEY DEFERRABLE)',
    theirs: 'INSERT INTO t VALUES (3)',
    client: 'INSERT INTO t VALUES (4)',
    breaks: [],
  },
  'a concurrent client deletes the parent of a merged row': {
    base: FAMILY,
    theirs: 'INSERT INTO child VALUES (1, 1)',
    client: 'DELETE FROM parent WHERE id = 1',
    breaks: ['foreign_key child_parent_fkey'],
  },
  'a concurrent client deletes the parent of a merged keyless row': {
    base: `${FAMILY}; ALTER TABLE child DROP CONSTRAINT child_pkey`,
    theirs: 'INSERT INTO child VALUES (1, 1)',
    client: 'DELETE FROM parent WHERE id = 1',
    breaks: ['foreign_key child_parent_fkey'],
  },
  'a concurrent client deletes the parent of a merged row with a two-column foreign key': {
    base:
      'CREATE TABLE parent (a int, b int, PRIMARY KEY (a, b)); CREATE TABLE child (id int PRIMARY KEY, a int, ' +
      'b int, CONSTRAINT two FOREIGN KEY (a, b) REFERENCES parent); INSERT INTO parent VALUES (1, 1), (1, 2)',
    theirs: 'INSERT INTO child VALUES (1, 1, 1), (2, 1, 2), (3, 3, NULL)',
    client: 'DELETE FROM parent WHERE b = 2',
    breaks: ['foreign_key two'],
  },
  'a concurrent client inserts a child of a row that the source deleted': {
    base: FAMILY,
    theirs: 'DELETE FROM parent WHERE id = 1',
    client: 'INSERT INTO child VALUES (1, 1)',
    breaks: ['foreign_key child_parent_fkey'],
  },
  'rows violate a partial, multicolumn, deferrable exclusion constraint': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, a int4range, b int4range, CONSTRAINT apart EXCLUDE ' +
      `USING gist (a WITH &&, (b * '[0,100)') WITH =) WHERE (id > 0) DEFERRABLE)`,
    theirs:
      `INSERT INTO t VALUES (1, '[10,20)', '[1,2)'), (-1, '[30,40)', '[1,2)'), (2, '[50,60)', '[1,2)'), ` +
      `(3, '[70,80)', NULL)`,
    ours:
      `INSERT INTO t VALUES (4, '[15,25)', '[1,2)'), (5, '[30,40)', '[1,2)'), (6, '[50,60)', '[1,3)'), ` +
      `(7, '[70,80)', NULL)`,
    breaks: ['exclusion apart'],
  },
  'a concurrent client inserts a row that violates a deferrable exclusion constraint': {
    base: 'CREATE TABLE t (a int4range, CONSTRAINT apart EXCLUDE USING gist (a WITH &&) DEFERRABLE)',
    theirs: "INSERT INTO t VALUES ('[10,20)')",
    client: "INSERT INTO t VALUES ('[15,25)')",
    breaks: ['exclusion apart'],
  },
  'rows overlap in a deferrable WITHOUT OVERLAPS key': {
    base:
      'CREATE TABLE t (id int4range, during int4range, CONSTRAINT t_key PRIMARY KEY (id, ' +
      'during WITHOUT OVERLAPS) DEFERRABLE)',
    theirs: "INSERT INTO t VALUES ('[1,2)', '[10,20)'), ('[2,3)', '[10,20)')",
    ours: "INSERT INTO t VALUES ('[1,2)', '[15,25)'), ('[2,3)', '[20,30)')",
    breaks: ['exclusion t_key'],
  },
  'both sides insert NULL into a deferrable NULLS NOT DISTINCT key': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, a int, b int, CONSTRAINT same UNIQUE NULLS NOT DISTINCT (a) DEFERRABLE, ' +
      'CONSTRAINT other UNIQUE (b) DEFERRABLE)',
    theirs: 'INSERT INTO t VALUES (1)',
    ours: 'INSERT INTO t VALUES (2)',
    breaks: ['unique same'],
  },
  'rows violate unique and foreign keys, and follow-on violations are not reported': {
    base: `${FAMILY}; ALTER TABLE parent ADD code text UNIQUE; INSERT INTO parent VALUES (3), (4)`,
    theirs:
      "INSERT INTO parent VALUES (11, 'a'), (12, 'b'), (13, 'c'); INSERT INTO child VALUES (1, 1), (2, 2), " +
      '(3, 3), (4, 11)',
    ours: "DELETE FROM parent WHERE id < 3; INSERT INTO parent VALUES (21, 'a'), (22, 'b'), (23, 'c')",
    breaks: [
      ...['unique', 'unique', 'unique'].map(
        (kind) => `${kind} duplicate key value violates unique constraint "parent_code_key"`,
      ),
      ...['foreign_key child_parent_fkey', 'foreign_key child_parent_fkey'],
    ],
  },
  'the target references a keyless row that the source deleted': {
    base:
      'CREATE TABLE parent (code int UNIQUE, a int); CREATE TABLE child (id int PRIMARY KEY, parent int ' +
      'REFERENCES parent (code)); INSERT INTO parent VALUES (1), (2), (NULL)',
    theirs: 'DELETE FROM parent',
    ours: 'INSERT INTO child VALUES (1, 1), (2, NULL)',
    breaks: ['foreign_key child_parent_fkey'],
  },
  'a row violates a NOT ENFORCED foreign key': {
    base:
      'CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int PRIMARY KEY, parent int ' +
      'REFERENCES parent NOT ENFORCED)',
    theirs: 'INSERT INTO child VALUES (1, 1)',
    breaks: [],
  },
  'only new or changed references count as violations of a NOT VALID foreign key': {
    base: `CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int PRIMARY KEY, parent int, a int,
      b int UNIQUE); CREATE TABLE keyless (parent int, a int);
      INSERT INTO child VALUES (1, 7), (2, 7), (3, 7); INSERT INTO keyless VALUES (7), (NULL)`,
    theirs: `UPDATE child SET a = 1 WHERE id = 1; UPDATE child SET b = 1 WHERE id = 2; UPDATE child SET parent = 8
      WHERE id = 3; INSERT INTO child VALUES (4, 7);
      UPDATE keyless SET a = 1; INSERT INTO keyless VALUES (8)`,
    ours:
      'ALTER TABLE child ADD FOREIGN KEY (parent) REFERENCES parent NOT VALID; ' +
      'ALTER TABLE keyless ADD FOREIGN KEY (parent) REFERENCES parent NOT VALID',
    breaks: ['foreign_key child_parent_fkey', 'foreign_key child_parent_fkey', 'foreign_key keyless_parent_fkey'],
  },
  'the parent of a merged row exists only in an inheritance child': {
    base: `${FAMILY}; CREATE TABLE heir () INHERITS (parent)`,
    theirs: 'INSERT INTO child VALUES (1, 1)',
    ours: 'DELETE FROM parent WHERE id = 1; INSERT INTO heir VALUES (1)',
    breaks: ['foreign_key child_parent_fkey'],
  },
  'the periods of the parent rows do not cover a merged temporal foreign key': {
    base: `${STAYS}; INSERT INTO stays VALUES (1, '[1,2)', '[11,29)')`,
    theirs:
      `INSERT INTO stays VALUES (2, '[1,2)', '[15,25)'), (3, '[2,3)', '[10,20)'), (4, '[2,3)', '[10,21)'), ` +
      `(5, NULL, '[10,21)')`,
    ours: "DELETE FROM rooms WHERE id = '[2,3)' AND open = '[20,30)'",
    breaks: ['foreign_key stays_room_during_fkey'],
  },
  'the source shortens a period that the target references': {
    base: STAYS,
    theirs: "UPDATE rooms SET open = '[20,25)' WHERE open = '[20,30)'",
    ours: "INSERT INTO stays VALUES (1, '[1,2)', '[15,25)'), (2, '[2,3)', '[15,26)')",
    breaks: ['foreign_key stays_room_during_fkey'],
  },
  'a foreign key matches its parent only under a case-insensitive collation': {
    base: `CREATE COLLATION anyhow (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
      CREATE TABLE parent (name text COLLATE anyhow PRIMARY KEY); CREATE TABLE child (id int PRIMARY KEY,
        parent text COLLATE anyhow REFERENCES parent); INSERT INTO parent VALUES ('a'), ('b')`,
    theirs: "INSERT INTO child VALUES (1, 'A')",
    breaks: [],
  },
  "an inheritance child has the same value as its parent's deferrable key": {
    base: 'CREATE TABLE t (id int PRIMARY KEY DEFERRABLE); CREATE TABLE heir () INHERITS (t)',
    theirs: 'INSERT INTO t VALUES (3)',
    ours: 'INSERT INTO heir VALUES (3)',
    breaks: [],
  },
  'rows violate constraints that only one partition has': {
    base: `${FAMILY}; CREATE TABLE t (id int, parent int, a int) PARTITION BY LIST (id);
      CREATE TABLE one PARTITION OF t FOR VALUES IN (1); CREATE TABLE two PARTITION OF t FOR VALUES IN (2);
      ALTER TABLE one ADD CONSTRAINT one_parent FOREIGN KEY (parent) REFERENCES parent, ADD CONSTRAINT one_a UNIQUE (a)
        DEFERRABLE`,
    theirs: 'INSERT INTO t VALUES (1, 1, 5), (2, 1, 6)',
    ours: 'DELETE FROM parent WHERE id = 1; INSERT INTO t VALUES (1, 2, 5), (2, 2, 6)',
    breaks: ['foreign_key one_parent', 'unique one_a'],
  },
};

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(18);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, sql: string): Promise<void> {
  const client = await postgres.connect(database);
  try {
    await client.query(sql);
  } finally {
    await client.end();
  }
}

interface Merging {
  /** A session of the merge's target that plays a concurrent client, with an open transaction. */
  readonly other: Client;
  readonly outcome: Promise<MergeOutcome>;
  /** Resolves when the merge is waiting for a lock of the test's client session, or has ended. */
  readonly isWaiting: Promise<void>;
}

async function merge(name: string, { base, theirs, ours = '', client = '' }: Omit<Case, 'breaks'>): Promise<Merging> {
  await run('template1', `CREATE DATABASE ${name}_base`);
  await run(`${name}_base`, base);
  for (const [side, changes] of Object.entries({ theirs, ours })) {
    await run('template1', `CREATE DATABASE ${name}_${side} TEMPLATE ${name}_base`);
    await run(`${name}_${side}`, changes);
  }
  const side = (of: string) => ({ databases: [name], open: () => postgres.connect(`${name}_${of}`) });
  const merged = {
    ...{ database: name, comparison: { changed: 'nobody knows', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map<string, Resolution>(), rules: new Map(), base: side('base'), theirs: side('theirs') },
  };
  const other = await postgres.connect(`${name}_ours`);
  await other.query(`BEGIN; ${client}`);
  let hasEnded = false;
  // Use a long `maxWaitMs`, so that the merge does not roll back and retry when clients wait for its locks.
  const outcome = mergeDatabases(side('ours'), [merged], { isPreview: false, maxWaitMs: 60_000, willCommit: () => {} })
    .then(([first]) => first!)
    .finally(() => {
      hasEnded = true;
    });
  const isWaitedFor = async (): Promise<boolean> =>
    (await other.query('SELECT FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))')).rows.length > 0;
  const wait = async (): Promise<void> => {
    while (!hasEnded && !(await isWaitedFor())) await sleep(10);
  };
  return { other, outcome, isWaiting: wait() };
}

for (const [at, [name, each]] of Object.entries(CASES).entries()) {
  test(`when ${name}, ${each.breaks.length === 0 ? 'the merge succeeds' : 'the merge conflicts'}`, async () => {
    const { other, outcome, isWaiting } = await merge(`case_${at}`, each);
    const [{ conflicts }] = await Promise.all([outcome, isWaiting.then(() => other.query('COMMIT'))]);
    assert.deepEqual(
      conflicts.map(({ kind, message }) => `${kind} ${message!.split(':')[0]}`),
      each.breaks,
    );
  });
}

for (const [at, [name, theirs]] of Object.entries({
  'updates the row': "UPDATE parent SET code = 'x' WHERE id = 1",
  "swaps the row's unique value":
    "UPDATE parent SET code = 'x' WHERE id = 1; UPDATE parent SET code = 'a' WHERE id = 2; " +
    "UPDATE parent SET code = 'b' WHERE id = 1",
  "changes the row's identity value": "DELETE FROM parent WHERE id = 1; INSERT INTO parent VALUES (1, 'a')",
}).entries()) {
  test(`a concurrent foreign key check on a row succeeds while a merge ${name}`, async () => {
    const { other, outcome, isWaiting } = await merge(`referred_${at}`, {
      base: `CREATE TABLE parent (id int PRIMARY KEY, code text UNIQUE, number int GENERATED ALWAYS AS IDENTITY);
        CREATE TABLE child (parent int REFERENCES parent); CREATE TABLE unrelated (id int PRIMARY KEY, a int);
        INSERT INTO parent VALUES (1, 'a'), (2, 'b'); INSERT INTO unrelated VALUES (1, 1)`,
      theirs: `${theirs}; UPDATE unrelated SET a = 2`,
      client: 'SELECT FROM unrelated FOR UPDATE',
    });
    await isWaiting;
    const client = await postgres.connect(`referred_${at}_ours`);
    const [{ pid }] = (await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')).rows as [{ pid: number }];
    const inserted = client.query('INSERT INTO child VALUES (1)');
    const isBlocked = async () => (await other.query(`SELECT WHERE pg_blocking_pids(${pid}) <> '{}'`)).rowCount === 1;
    while (!(await isBlocked())) await sleep(10);
    await other.query('COMMIT');
    assert.deepEqual((await outcome).conflicts, []);
    await inserted;
  });
}

test('in a deadlock between a client and a merge, the merge is aborted', async () => {
  const { other, outcome, isWaiting } = await merge('deadlock', {
    base: 'CREATE TABLE t (id int PRIMARY KEY DEFERRABLE)',
    theirs: 'INSERT INTO t VALUES (3)',
    client: "SET LOCAL deadlock_timeout = '3s'; INSERT INTO t VALUES (4)",
  });
  await Promise.all([
    assert.rejects(outcome, /hold locks that the merge needs, so nothing was merged: try again/),
    isWaiting.then(async () => {
      // Create the deadlock only after the merge has waited for a second. Postgres checks each waiting session for a
      // deadlock just once, at that time.
      await sleep(1200);
      await other.query('INSERT INTO t VALUES (3); COMMIT');
    }),
  ]);
});
