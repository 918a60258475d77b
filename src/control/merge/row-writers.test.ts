/** The histories are the transactions that each tool commits, with those of an application around them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { SchemaChange } from '../../api/history/commits.ts';
import type { WritingCommit } from './commit-roles.ts';
import { findRowWriters } from './row-writers.ts';

const HISTORIES = ['schema_migrations', 'django_migrations', '_prisma_migrations'];
const CHANGES: Readonly<Record<string, SchemaChange>> = {
  ddl: { action: 'create', kind: 'column', name: 'public.t.c' },
  rename: { action: 'rename', kind: 'table', name: 'public.renamed', formerName: 'public.step' },
  try: { action: 'create', kind: 'index', name: 'public.i' },
  untry: { action: 'drop', kind: 'index', name: 'public.i' },
  create: { action: 'create', kind: 'table', name: 'public.step' },
  drop: { action: 'drop', kind: 'table', name: 'public.old' },
  replace: { action: 'truncate', kind: 'table', name: 'public.schema_migrations' },
  truncate: { action: 'truncate', kind: 'table', name: 'public.app' },
};

/** Commas divide commits. A `+` before a table inserts a row, a `~` updates one, and `pause` or `later` is a delay. */
function writersOf(history: string) {
  let timeUs = 0;
  const commits = history.split(', ').map((commit, at): WritingCommit => {
    const words = commit.split(' ');
    const tables = words.flatMap((word) => {
      const [, inserts, updates, name] = /^(\+*)(~*)(.*)/.exec(word)!;
      return name === word ? [] : { name: name!, inserted: inserts!.length, updated: updates!.length };
    });
    return {
      ...{ beforeLsn: at, lsn: at + 1 },
      timeUs: (timeUs += words.includes('later') ? 3_600_000_000 : words.includes('pause') ? 5_000_000 : 1000),
      tables: tables.map((table) => ({ ...table, schema: 'public', deleted: 0 })),
      schemaChanges: words.flatMap((word) => CHANGES[word] ?? []),
    };
  });
  return findRowWriters(
    commits,
    HISTORIES.map((name) => `public.${name}`),
  );
}

function tablesWith(flag: 'isMigrated' | 'mayPrepare' | 'mayBackfill', history: string): string {
  const writers = writersOf(history);
  const names = [...writers].flatMap(([name, its]) => (its[flag] ? name.replace('public.', '') : []));
  return names.filter((name) => !HISTORIES.includes(name)).join();
}

test("a migration's rows are told from those of the application", () => {
  for (const [history, steps] of [
    ['~app, ddl +schema_migrations, ~app +app, truncate', ''],
    ['~app, ddl ~step +schema_migrations, ~app', 'step'],
    ['~app, ~step +schema_migrations, ~app', 'step'],
    // Rails with disable_ddl_transaction!, or psql without a transaction.
    ['~app, pause ddl, ~step, ddl, +more, +schema_migrations, ~app', 'step,more'],
    ['+app, ~step, ddl, +schema_migrations', 'step'],
    ['~~step, ~app, pause ddl, +schema_migrations', 'step'],
    ['+app, ~app, pause +step, ~more, pause +schema_migrations', 'step,more'],
    // A slow statement looks like a pause.
    ['~~step, pause ~~more, pause ddl, +schema_migrations', 'step,more'],
    ['~~app, pause +app, pause ~~t, pause +app, pause ddl, +schema_migrations', 't'],
    ['~~app, pause +app, pause try, +schema_migrations', ''],
    ['~~app, pause +app, pause ~step, +schema_migrations', 'step'],
    ['~~t, later ddl, +schema_migrations', ''],
    // An object that was tried and dropped begins no migration.
    ['try, +app, untry, +app, ~~app, ddl +schema_migrations', ''],
    ['try, untry, +app, pause ddl, +schema_migrations', ''],
    ['try, ~~step, untry, ddl +schema_migrations', 'step'],
    ['ddl, ~step, +app, ddl +schema_migrations', 'step'],
    // Without a record.
    ['~~step, +app, ~app, pause ~~more ++audit', 'step,more,audit'],
    ['~app, pause ~step, ddl, ~more, pause ~app, ~~app +session', 'step,more'],
    ['create, pause ++step, ++app', 'step'],
    ['++app, +app, ++step, pause drop', 'step'],
    // golang-migrate.
    ['~~app, replace +schema_migrations, +step, replace +schema_migrations, ~~app', 'step'],
    ['~app, ddl +schema_migrations, ~step, +schema_migrations, ~app', 'step'],
    // Django records a migration with deferred SQL separately, and then adds permissions.
    ['~app, ddl, +django_migrations, +auth_permission, ~app', ''],
    ['~~app, pause ~app, ddl, +django_migrations', ''],
    ['~~step, ddl, +django_migrations', 'step'],
    ['~app, pause +django_migrations, ~app', ''],
    ['~step, +django_migrations', 'step'],
    ['~app, +_prisma_migrations, ddl, ~_prisma_migrations, ~_prisma_migrations, ~app', ''],
    ['~app, +_prisma_migrations, ~step, ~_prisma_migrations, ~app', 'step'],
    ['~step +schema_migrations, rename +schema_migrations, ~renamed', 'step,renamed'],
  ] as const) {
    assert.equal(tablesWith('isMigrated', history), steps, history);
  }
});

test('without a record, the rows before and after a schema change can belong to it', () => {
  const history = '+a, ddl, +b, ddl, +c';
  assert.deepEqual(
    (['isMigrated', 'mayPrepare', 'mayBackfill'] as const).map((flag) => tablesWith(flag, history)),
    ['', 'a,b', 'b,c'],
  );
});

test("the ranges of a migration's updates exclude those of the application", () => {
  const step = '~t +schema_migrations';
  const ranges = writersOf(`~t, ${step}, +t, ${step}, ~t, ${step}`).get('public.t')!.updateRanges!;
  assert.equal(ranges.map(({ fromLsn, toLsn }) => `${fromLsn}-${toLsn}`).join(), '1-4,5-6');
});

test("only the migrations' writes are counted", () => {
  const { inserted, updated, steps } = writersOf('+t, ~~t +schema_migrations, ~t, +~t +schema_migrations, +t').get(
    'public.t',
  )!;
  assert.deepEqual([inserted, updated, steps], [1, 3, { fromLsn: 1, toLsn: 4 }]);
});
