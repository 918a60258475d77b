/** Tests masking a source in which `DETACH PARTITION CONCURRENTLY` is unfinished. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { rulesOf, Servers } from '../../../test/harness/masks/masked-copies.ts';
import { beginDetach } from '../../../test/harness/follow/pending-detach.ts';

test('a partition whose detach has begun is copied as a table of its own', async (context) => {
  const servers = new Servers();
  await servers.start();
  context.after(() => servers.stop());
  const copy = await servers.create(`CREATE TABLE words (w text PRIMARY KEY) PARTITION BY RANGE (w);
    CREATE TABLE old PARTITION OF words FOR VALUES FROM (MINVALUE) TO ('m'); INSERT INTO words VALUES ('apple')`);
  await beginDetach(() => servers.source.open(copy.source), 'public.words', 'public.old');
  await copy.fill(rulesOf({ words: { w: 'keep' }, old: { w: 'keep' } }));
  assert.deepEqual([await copy.inCopy('TABLE words'), await copy.inCopy('TABLE old')], [[], [['apple']]]);
  await copy.inSource('ALTER TABLE words DETACH PARTITION old FINALIZE');
  await copy.refresh();
  await copy.assertFresh();
});
