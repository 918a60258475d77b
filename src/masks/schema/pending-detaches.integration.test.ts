/** Tests masking a source in which `DETACH PARTITION CONCURRENTLY` is unfinished. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { rulesOf, Servers } from '../../../test/harness/masks/masked-copies.ts';
import { beginDetach } from '../../../test/harness/follow/pending-detach.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

test('a partition whose detach has begun is copied as a table of its own', async () => {
  const copy = await servers.create(`CREATE TABLE words (w text PRIMARY KEY) PARTITION BY RANGE (w);
    CREATE TABLE old PARTITION OF words FOR VALUES FROM (MINVALUE) TO ('m'); INSERT INTO words VALUES ('apple')`);
  await beginDetach(() => servers.source.open(copy.source), 'public.words', 'public.old');
  await copy.fill(rulesOf({ words: { w: 'keep' }, old: { w: 'keep' } }));
  assert.deepEqual([await copy.inCopy('TABLE words'), await copy.inCopy('TABLE old')], [[], [['apple']]]);
  await copy.inSource('ALTER TABLE words DETACH PARTITION old FINALIZE');
  await copy.refresh();
  await copy.assertFresh();
});

test('a foreign partition whose detach has begun is not attached in the copy', async () => {
  const copy = await servers.create('CREATE TABLE events (id int CHECK (id > 0)) PARTITION BY LIST (id)');
  await copy.inSource('CREATE FOREIGN DATA WRAPPER w; GRANT USAGE ON FOREIGN DATA WRAPPER w TO PUBLIC', 'postgres');
  await copy.inSource(`CREATE SERVER archive FOREIGN DATA WRAPPER w;
    CREATE FOREIGN TABLE early PARTITION OF events FOR VALUES IN (1) SERVER archive;
    CREATE FOREIGN TABLE late PARTITION OF events FOR VALUES IN (2) SERVER archive`);
  const connect = () => servers.source.open(copy.source);
  const attached = `SELECT relname, relispartition FROM pg_class WHERE relkind = 'f' ORDER BY 1`;
  const states = async () => Object.fromEntries(await copy.inCopy(attached));
  await beginDetach(connect, 'public.events', 'public.early');
  await copy.fill(rulesOf({ events: { id: 'keep' } }));
  assert.deepEqual(await states(), { early: false, late: true });
  await copy.inSource('ALTER TABLE events DETACH PARTITION early FINALIZE');
  await beginDetach(connect, 'public.events', 'public.late');
  await copy.refresh();
  assert.deepEqual(await states(), { early: false, late: false });
  await copy.assertFresh();
});
