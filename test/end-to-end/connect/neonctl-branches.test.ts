/** Tests that the newest version of Neon's CLI, neonctl, can create, restore and reset branches. */
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { type Branch, type Created, momentNow, startLinkedProject } from '../neon-clients/neonctl.ts';

const { neonctl, ask } = await startLinkedProject();

describe('neonctl creates and changes branches', () => {
  test('neonctl adds a read replica to a branch', async () => {
    await neonctl.text('branches add-compute main --type read_only');
    const uri = await neonctl.text('connection-string main --endpoint-type read_only');
    assert.equal(await ask(uri, 'SELECT pg_is_in_recovery()'), 't');
    assert.equal(await ask(await neonctl.text('connection-string main'), 'SELECT pg_is_in_recovery()'), 'f');
  });

  test('neonctl creates, restores and resets branches', async () => {
    // This also tests channel binding, which neonctl's psql requires.
    await neonctl.text('psql main -- -c', 'CREATE TABLE items AS SELECT 1 AS n');
    const { branch, connection_uris: uris } = await neonctl.json<Created>('branches create --name dev');
    const uri = uris[0]!.connection_uri;
    const moment = await momentNow((sql) => ask(uri, sql));
    await ask(uri, 'UPDATE items SET n = 2; CREATE TABLE more (n int)');
    assert.equal(await ask(await neonctl.text(`cs dev@${moment} --ssl omit`), 'SELECT n FROM items'), '1');
    // The psql connection uses TLS and channel binding.
    assert.match(await neonctl.text(`cs dev@${moment} --psql -- -At -c`, `SELECT 'n=' || n FROM items`), /^n=1$/m);
    assert.match(await neonctl.text('branches schema-diff main dev'), /^\+CREATE TABLE public\.more/m);
    await neonctl.text(`branches restore dev ^self@${moment} --preserve-under-name before`);
    assert.equal(await ask(uri, 'SELECT n FROM items'), '1');
    await ask(uri, 'UPDATE items SET n = 3');
    await neonctl.text('branches reset dev --parent');
    assert.equal(await ask(uri, 'SELECT n FROM items'), '1');
    await neonctl.text('branches add-compute before --type read_write');
    assert.equal(await ask(await neonctl.text('connection-string before'), 'SELECT n FROM items'), '2');

    await neonctl.text('branches rename dev review');
    await neonctl.text('branches set-default review');
    const { name, default: isDefault } = await neonctl.json<Branch>(`branches get ${branch.id}`);
    assert.deepEqual([name, isDefault], ['review', true]);
    await neonctl.text('branches set-default main');
    await neonctl.text('branches delete review');
    const left = (await neonctl.json<Branch[]>('branches list')).map((each) => each.name);
    assert(left.includes('main') && !left.includes('review'), left.join());
  });
});
