/** Interrupts the first copy of a masked branch between two ranges of a table. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { ALL_USERS, JOINED, MARKER, MaskedShop, SHOP_RULES } from './masked-shop.ts';

void describe('an interrupted first copy resumes', () => {
  /** The table has three ranges. Reading the last one waits until some session holds an advisory lock. */
  const EVENTS = `CREATE TABLE events WITH (fillfactor = 10) AS
      SELECT id, '${MARKER}' || id || '@shop.test' AS email, repeat('x', 400) AS note FROM generate_series(1, 2500) id;
    ALTER TABLE events ADD PRIMARY KEY (id);
    CREATE FUNCTION gate(id int) RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN
      WHILE id = 2500 AND regexp_count(current_query(), 'ctid >=') = 1
        AND NOT EXISTS (SELECT FROM pg_locks WHERE objid = 4242) LOOP PERFORM pg_sleep(0.05); END LOOP;
      RETURN id; END $$`;
  const RULES = `${SHOP_RULES}      events: {id: {sql: "gate(id)"}, email: email, note: keep}\n`;
  const VERSIONS = 'SELECT concat(id, ctid, xmin) FROM public.events';
  const DIGEST = `SELECT md5(string_agg(events::text, '' ORDER BY id)) FROM events WHERE id < 2400; ${ALL_USERS}`;
  const [STAGED, ORIGINAL] = ['stagedId', 'originalId'];
  let shop: MaskedShop;
  const storedIds = (text: string): string[] => {
    using state = new DatabaseSync(join(shop.platform.dataDir, 'state.db'), { timeout: 10_000 });
    return state
      .prepare(text)
      .all()
      .map(({ id }) => String(id));
  };
  const endpointOf = (branch: string): string =>
    storedIds(`SELECT 'ep-' || (review ->> '$.copy.${branch}') AS id FROM masking_rules
      JOIN branches USING (id) WHERE deleted_at IS NULL`)[0]!;
  const temporaryEndpoints = () => storedIds(`SELECT 'ep-' || id AS id FROM branches WHERE kind = 'temporary'`);
  const assertRemoved = (endpoints: readonly string[]): void =>
    assert.deepEqual(
      temporaryEndpoints().filter((each) => endpoints.includes(each)),
      [],
    );
  const query = async (branch: string, text: string): Promise<string[]> => {
    const client = await shop.platform.connectAdmin(endpointOf(branch));
    return (await client.query<string[]>({ text, rowMode: 'array' }).finally(() => client.end())).rows.flat();
  };
  /** Waits until a session other than `earlier` is at the gate, and the other ranges are committed. */
  const untilAtGate = async (earlier?: string): Promise<string> => {
    let pid: string | undefined;
    const isThere = async () => {
      [pid] = await query(ORIGINAL, `SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'`);
      return pid !== undefined && pid !== earlier && (await query(STAGED, VERSIONS)).length > 2000;
    };
    await waitUntil(() => isThere().catch(() => false), 'the copy reads the last range', 90_000);
    return pid!;
  };
  before(async () => {
    shop = await MaskedShop.start();
    await shop.platform.psql(EVENTS);
    await shop.cli(`projects update ${(await shop.branch('main')).project_id} --preload pg_stat_statements`);
  });
  after(() => shop?.destroy());

  test(
    'a copy that is cancelled after a kill leaves no branch, and resuming creates no extension',
    slow(),
    async () => {
      const created = assert.rejects(shop.mask(RULES));
      await untilAtGate();
      const used = [STAGED, ORIGINAL].map(endpointOf);
      // An earlier kill would leave the database without the extension, which the source can have in any schema.
      await query(STAGED, 'DROP EXTENSION pg_stat_statements');
      await shop.platform.killEverything();
      await created;
      await shop.platform.start();
      await untilAtGate();
      assert.deepEqual(await query(STAGED, 'SELECT extname FROM pg_extension'), ['plpgsql']);
      await shop.cli(`operations cancel ${storedIds('SELECT operation_id AS id FROM masked_branches')[0]}`);
      await waitUntil(async () => (await shop.status()) === undefined, 'the branch is removed');
      assertRemoved(used);
    },
  );

  test('it keeps its ranges and its state of the source when the worker, a compute or the platform ends', async () => {
    const { platform } = shop;
    const created = assert.rejects(shop.mask(RULES));
    let reader = await untilAtGate();
    const used = [STAGED, ORIGINAL].map(endpointOf);
    const finished = await query(STAGED, VERSIONS);
    // Ranges commit asynchronously. This commit makes them durable.
    await query(STAGED, `SELECT pg_logical_emit_message(true, 'test', '')`);
    await platform.psql('DELETE FROM events WHERE id >= 2400');
    const kill = async (found: { pid: number } | undefined) => process.kill(found!.pid, 'SIGKILL');
    for (const interrupt of [
      () => kill(platform.descendants().find(({ command }) => command.includes('mask-worker'))),
      () => kill(platform.postmasters().find(({ dataDir }) => dataDir.includes(endpointOf(ORIGINAL)))),
      () => platform.killEverything().then(() => platform.start()),
      () => platform.stop().then(() => platform.start()),
    ]) {
      await interrupt();
      reader = await untilAtGate(reader);
    }
    await created;
    const opener = await platform.connectAdmin(endpointOf(ORIGINAL));
    await opener.query('SELECT pg_advisory_lock(4242)');
    await waitUntil(async () => (await shop.status())?.state === 'ready', 'it is copied', 90_000);
    await opener.end();
    const versions = (await shop.sql('safe', VERSIONS)).split('\n');
    assert.equal(versions.length, 2500);
    assert(
      finished.every((each) => versions.includes(each)),
      'no finished range was written again',
    );
    assert.equal(await shop.sql('safe', `SELECT count(*) FROM pg_shseclabel; ${JOINED}`), '0\n20');
    assertRemoved(used);

    const resumed = await shop.sql('safe', DIGEST);
    assert.match(await shop.cli('branches refresh safe -o json'), /"changes"/);
    assert.equal(await shop.sql('safe', 'SELECT count(*) FROM events'), '2399');
    await shop.cli('branches refresh safe --full');
    assert.equal(await shop.sql('safe', DIGEST), resumed);
  });
});
