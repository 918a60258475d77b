import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { MARKER, MaskedShop } from './masked-shop.ts';

const SCHEMA = 'CREATE TABLE labels (id serial PRIMARY KEY, caption text UNIQUE)';
const CAPTIONS = `SELECT string_agg(caption, ',' ORDER BY id) FROM labels`;

let shop: MaskedShop;

void describe('a masked branch with a reference', slow(), () => {
  before(async () => (shop = await MaskedShop.start()));
  after(() => shop.destroy());

  test('a reference in another project is frozen until it is read again, and one with real rows is rejected', async () => {
    const project = (await shop.branch('main')).project_id;
    const cli = (command: string) => shop.cli(`${command} --project ${project}`);
    const failure = (command: string) => shop.failure(`${command} --project ${project}`);
    await shop.platform.psql(
      `${SCHEMA}; INSERT INTO labels (caption) VALUES ('${MARKER} one'), ('In work'), ('All done')`,
    );
    await cli('branches create child --no-endpoint');
    await shop.cli('projects create seeds --database development');
    const seeds = await shop.cli('connection-string --project seeds');
    await shop.platform.psql(`${SCHEMA}; INSERT INTO labels (caption) VALUES ('In work')`, seeds);
    for (const name of ['main', 'child']) {
      assert.match(await failure(`masks suggest --reference ${name}`), /may have the rows of main/);
    }
    assert.match(await failure('masks suggest --reference seeds/x'), /the reference "seeds\/x" does not exist/);

    await cli('masks suggest --reference seeds --file RULES');
    assert.match(readFileSync(shop.rulesPath, 'utf8'), /^#.*\n(?:#.*\n)*reference: seeds\ndatabases:\n/);
    await cli('branches create safe --masked RULES');
    const safe = await cli('connection-string safe');
    const kept = async () =>
      (await shop.platform.psql(CAPTIONS, safe)).match(new RegExp(`${MARKER}|In work|All done`, 'g'));
    assert.deepEqual(await kept(), ['In work']);
    assert.match(await cli('branches refresh safe --reread-reference'), /no changes|0 written/);

    await shop.platform.psql(`INSERT INTO labels (caption) VALUES ('All done')`, seeds);
    assert.match(await cli('branches refresh safe --rules RULES'), /no changes|0 written/);
    assert.match(await cli('branches refresh safe --reread-reference'), /the reference has changed/);
    assert.deepEqual(await kept(), ['In work', 'All done']);

    await shop.cli('projects delete seeds --yes');
    await shop.platform.psql(
      `UPDATE labels SET caption = '${MARKER} two' WHERE caption = 'In work'`,
      await cli('connection-string main'),
    );
    assert.match(await cli('branches refresh safe --rules RULES'), /1 written/);
    assert.deepEqual(await kept(), ['All done']);
    assert.match(await failure('branches refresh safe --reread-reference'), /the reference "seeds" does not exist/);

    await cli('branches create dev --parent safe --no-endpoint');
    writeFileSync(shop.rulesPath, readFileSync(shop.rulesPath, 'utf8').replace('reference: seeds', ''));
    await cli('branches refresh safe --rules RULES');
    assert.equal(await kept(), null);
    assert.match(await cli('masks purge safe --preview'), /reference of stratadb[^]*\bdev\b/);
  });
});
