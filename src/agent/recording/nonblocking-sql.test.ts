/** rehearse-locks.test.ts runs such statements, and compares their result with that of the originals. */
import assert from 'node:assert/strict';
import { before, test } from 'node:test';
import { loadParser } from '../../sharding/parse.ts';
import type { Relation } from './events.ts';
import { nonblockingSql } from './nonblocking-sql.ts';

const tableOf = (table: number, name: string, kind: string, parent?: number): Relation => ({
  ...{ name: `public.${name}`, names: ['public', name], kind, table, file: 0, bytes: 0, parent: parent ?? null },
});
const RELATIONS = { 1: tableOf(1, 't', 'r'), 2: tableOf(2, 'p', 'p'), 3: tableOf(3, 'p1', 'r', 2) };

function stepsOf(sql: string, scans = ['public.t'], rewrites: string[] = []): string | undefined {
  return nonblockingSql({ sql, locks: [], scans, rewrites }, RELATIONS)?.join('; ');
}

before(loadParser);

test('a blocking index or constraint gets statements that do not block', () => {
  const expected = {
    'create unique index "I" on t (lower(a)) where b': 'CREATE UNIQUE INDEX CONCURRENTLY "I" ON t ((lower(a))) WHERE b',
    'REINDEX TABLE t': 'REINDEX TABLE CONCURRENTLY t',
    'DROP INDEX a, b': 'DROP INDEX CONCURRENTLY a; DROP INDEX CONCURRENTLY b',
    'ALTER TABLE t ADD CHECK (a > 0)':
      'ALTER TABLE t ADD CONSTRAINT t_a_check CHECK (a > 0) NOT VALID; ALTER TABLE t VALIDATE CONSTRAINT t_a_check',
    'ALTER TABLE "T" ADD CONSTRAINT "T_fk" FOREIGN KEY ("userId") REFERENCES "User"("id") ON DELETE RESTRICT':
      'ALTER TABLE "T" ADD CONSTRAINT "T_fk" FOREIGN KEY ("userId") REFERENCES "User" (id) ON DELETE RESTRICT ' +
      'NOT VALID; ALTER TABLE "T" VALIDATE CONSTRAINT "T_fk"',
    'ALTER TABLE t ADD UNIQUE ("user")':
      'CREATE UNIQUE INDEX CONCURRENTLY t_user_key ON t ("user"); ' +
      'ALTER TABLE t ADD CONSTRAINT t_user_key UNIQUE USING INDEX t_user_key',
  };
  const spaced = (text: string | undefined) => text?.replaceAll(/[ ()]/g, '');
  for (const [sql, steps] of Object.entries(expected)) assert.equal(spaced(stepsOf(sql)), spaced(steps));
  assert.match(stepsOf('CREATE INDEX i ON p (a)', ['public.p', 'public.p1'])!, /ON ONLY p.*CONCURRENTLY.*ATTACH/);
});

test('a statement gets no alternative if it blocked nothing, or if no other form avoids its work', () => {
  assert.equal(stepsOf('CREATE INDEX ON t (a)', []), undefined);
  assert.equal(stepsOf('ALTER TABLE t ADD a serial, ALTER b SET NOT NULL', [], ['public.t']), undefined);
  for (const sql of ['ALTER TABLE t ADD EXCLUDE (a WITH =)', 'CREATE INDEX ON t (', 'DO $$ $$']) {
    assert.equal(stepsOf(sql), undefined, sql);
  }
});
