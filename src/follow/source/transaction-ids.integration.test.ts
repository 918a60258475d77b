/** Tests which schemas keep a logical copy in the first epoch of transaction IDs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FollowedSource } from '../../../test/harness/follow/followed-source.ts';
import { NEEDS_FIRST_EPOCH } from './transaction-ids.ts';

test('an object needs the first epoch for as long as it works in the source', async () => {
  await using source = await FollowedSource.create();
  const define = (name: string, value: string) =>
    `CREATE FUNCTION ${name}() RETURNS text LANGUAGE sql AS 'SELECT (${value})::text FROM narrow';`;
  await source.sql(`CREATE DOMAIN tx AS int; CREATE TABLE narrow (n tx DEFAULT txid_current());
    ${define('casts', 'txid_current()::integer')} ${define('wide', 'txid_current()::int8')}
    ${define('wraps', 'pg_current_xact_id()::xid::text::int')}
    ${define('own', 'xmin::text = txid_current_if_assigned()::text')}`);
  const at = (xid: number) =>
    source.sql(`${NEEDS_FIRST_EPOCH.replaceAll('pg_current_snapshot()', `'${xid}:${xid}:'`)} ORDER BY 1`);
  assert.deepEqual([await at(1000), await at(3e9), await at(5e9)], ['casts()\nnarrow\nown()', 'own()', '']);
});
