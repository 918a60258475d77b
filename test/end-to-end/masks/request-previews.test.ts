/** Compares an author's preview of a merge request with its review, for a target that the author may not read. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { RequestPreview } from '../../../src/api/v2/rehearsal/request-previews.ts';
import { slow } from '../../extent.ts';
import { Agent } from '../agents/agent.ts';
import { MARKER, MaskedShop } from './masked-shop.ts';

let shop: MaskedShop;

before(async () => {
  shop = await MaskedShop.start();
  await shop.cli('branches restrict main');
});
after(() => shop?.destroy());

async function merge(command: string, key?: string): Promise<RequestPreview> {
  const output = await shop.cli(`merge-requests ${command} -o json`, key);
  assert(key === undefined || !output.includes(MARKER), output);
  return JSON.parse(output) as RequestPreview;
}

function changeOf({ schema_statements: statements, tables, conflict_count: conflictCount }: RequestPreview) {
  return { statements, tables, conflictCount };
}

test("the preview of a masked branch's child omits its rows, as the review does", slow(), async () => {
  await shop.mask();
  const key = await shop.cli('api-keys create agent --sandbox safe');
  await using agent = await Agent.overHttp(`http://127.0.0.1:${shop.platform.httpPort}`, key);
  await agent.call('create_branch', { branchName: 'work' });
  await agent.rows('work', 'CREATE TABLE tiers (id int); DELETE FROM orders');
  await agent.call('request_merge', { branchId: 'work', title: 'tiers' });
  const clean = await merge('preview 1', key);
  assert.deepEqual([clean.tried_on, clean.conflict_count], ['masked_branch', 0]);
  assert.deepEqual(changeOf(clean), changeOf(await merge('review 1')));

  await shop.cli('branches refresh safe --full');
  await agent.rows(
    'work',
    'ALTER TABLE users ADD t int; UPDATE users SET t = 1; ALTER TABLE users ALTER t SET NOT NULL',
  );
  const backfilled = await agent.call<RequestPreview>('preview_merge', { branchId: 'work' });
  assert(backfilled.conflict_count > 0);
  assert.deepEqual(changeOf(backfilled), changeOf(await merge('review 1')));
  assert.equal((await merge('preview work')).tried_on, 'masked_branch');
});

test("the author of a schema-only branch sees its change, and learns nothing about the target's rows", async () => {
  const key = await shop.cli('api-keys create ci --sandbox main');
  await shop.cli('branches create empty --schema-only', key);
  await shop.sql('empty', 'CREATE UNIQUE INDEX profiles ON users (profile); INSERT INTO orders DEFAULT VALUES', key);
  assert.match(await shop.cli('branches schema-diff empty', key), /^\+CREATE UNIQUE INDEX profiles/m);
  assert.match(await shop.cli('branches diff empty', key), /public\.orders +1/);
  const own = await merge('preview empty', key);
  assert.deepEqual([own.tried_on, own.conflict_count], ['schema', 0]);
  assert.match(`${own.schema_statements.join()} ${own.notes.join()}`, /CREATE UNIQUE INDEX.*only the review can tell/s);
  const real = await merge('preview empty');
  assert.deepEqual([real.tried_on, real.conflict_count], ['target', 1]);

  await shop.platform.psql('CREATE INDEX profiles ON users (plan)');
  await shop.sql('empty', 'ALTER TABLE users DROP email CASCADE', key);
  assert.match(
    await shop.cli('merge-requests preview empty', key),
    /users.email .*dropped[^]*must be resolved first: change your branch/,
  );
  assert.equal((JSON.parse(await shop.cli('branches list -o json', key)) as unknown[]).length, 2);
  await shop.cli('branches create other --parent empty');
  const { number } = JSON.parse(await shop.cli('merge-requests create other --title other -o json')) as {
    number: number;
  };
  assert.match(await shop.failure(`merge-requests preview ${number}`, key), /does not exist/);
});
