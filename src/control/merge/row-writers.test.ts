/** The histories are the transactions that each tool commits, with those of an application around them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { SchemaChange } from '../../api/history/commits.ts';
import { findRowWriters, type WritingCommit } from './row-writers.ts';

const HISTORIES = ['schema_migrations', 'django_migrations', '_prisma_migrations'];
const CHANGES: Readonly<Record<string, SchemaChange>> = {
  ddl: { action: 'create', kind: 'column', name: 'public.t.c' },
  rename: { action: 'rename', kind: 'table', name: 'public.renamed', formerName: 'public.step' },
  truncate: { action: 'truncate', kind: 'table', name: 'public.app' },
};

/** Commas divide commits. `+t` inserts a row, `~t` updates one, and `pause` delays the commit. */
function tablesWith(flag: 'isMigrated' | 'mayPrepare' | 'mayBackfill', history: string): string {
  let timeUs = 0;
  const commits = history.split(', ').map((commit): WritingCommit => {
    const words = commit.split(' ');
    const tables = words
      .filter((word) => /^[+~]/.test(word))
      .map((word) => ({ name: word.slice(1), inserted: Number(word[0] === '+'), updated: Number(word[0] === '~') }));
    return {
      timeUs: (timeUs += words.includes('pause') ? 5_000_000 : 1000),
      tables: tables.map((table) => ({ ...table, schema: 'public', deleted: 0 })),
      schemaChanges: words.flatMap((word) => CHANGES[word] ?? []),
    };
  });
  const writers = findRowWriters(
    commits,
    HISTORIES.map((name) => `public.${name}`),
  );
  const names = [...writers].flatMap(([name, its]) => (its[flag] ? name.replace('public.', '') : []));
  return names.filter((name) => !HISTORIES.includes(name)).join();
}

test("a migration's rows are told from those of the application", () => {
  for (const [history, steps] of [
    ['~app, ddl +schema_migrations, ~app +app, truncate', ''],
    ['~app, ddl ~step +schema_migrations, ~app', 'step'],
    ['~app, ~step +schema_migrations, ~app', 'step'],
    // Rails with disable_ddl_transaction!, or psql without a transaction.
    ['~app, ddl, ~step, ddl, +more, +schema_migrations, ~app', 'step,more'],
    ['~app, ddl +schema_migrations, ~step, +schema_migrations, ~app', 'step'],
    // Django records a migration with deferred SQL separately, and then adds permissions.
    ['~app, ddl, +django_migrations, +auth_permission, ~app', ''],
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
