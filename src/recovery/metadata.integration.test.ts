/** Tests that the uploaded metadata can be downloaded again, from SQLite and from Postgres. */
import assert from 'node:assert/strict';
import { randomBytes, randomUUID } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as fc from 'fast-check';
import { pino } from 'pino';
import { rounds, scaled } from '../../test/extent.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { makeSchemas, openPostgres } from '../../test/open-metadata.ts';
import { Metadata } from '../control/metadata/metadata.ts';
import { MIGRATIONS } from '../control/metadata/migrations/schema.ts';
import { emptyDatabase, tablesOf } from '../control/metadata/postgres-schema.ts';
import { db } from '../control/metadata/query.ts';
import { Settings } from '../control/metadata/settings.ts';
import type { Tables } from '../control/metadata/tables.ts';
import { type FaultPlan, FaultyStore } from '../object-store/faulty-store.ts';
import { openObjectStore } from '../object-store/open-object-store.ts';
import { RetentionSender } from '../orchestration/storage/continuous-upload.ts';
import { MetadataUploader, type UploaderOptions } from '../orchestration/upload/metadata-uploader.ts';
import { downloadState } from './metadata.ts';

const server = new VanillaPostgres(17);
const url = () => `postgres://postgres@/postgres?host=${encodeURIComponent(server.socketDir)}`;
const metadataKey = randomBytes(32).toString('hex');
const log = pino({ level: 'silent' });
const schema = emptyDatabase(MIGRATIONS);
const OUTAGE: FaultPlan = () => ({ kind: 'error', errorKind: 'transient' });
const HEALTHY: FaultPlan = () => undefined;
let schemas: string[];

before(async () => {
  await server.initdb();
  await server.start();
  schemas = await makeSchemas(url(), 4);
});
after(() => server[Symbol.asyncDispose]());

async function setUp(context: TestContext, backend = 'SQLite', shared?: FaultyStore, more?: Partial<UploaderOptions>) {
  const directory = mkdtempSync(join(tmpdir(), 'strata-metadata-'));
  const [path, target] = [join(directory, 'state.db'), join(directory, 'recovered')];
  const metadata = backend === 'SQLite' ? Metadata.open(path) : new Metadata(openPostgres(url(), schemas.pop()!), path);
  const store = shared ?? new FaultyStore(await openObjectStore(join(directory, 'store'), { mayCreate: true }));
  const makeUploader = () =>
    new MetadataUploader({
      ...{ metadata, log, dataDirectory: directory, strataVersion: '1.2.3', intervalMs: 3_600_000 },
      open: async () => ({ store, metadataKey }),
      storeWal: async () => {},
      ownership: undefined,
      software: () => ({ extensions: [] }),
      ...more,
    });
  context.after(() => {
    metadata.close();
    rmSync(directory, { recursive: true, force: true, maxRetries: 3 });
  });
  const insert = (table: keyof Tables, values: object): void => {
    const required = 'SELECT name, type FROM pragma_table_info(?) WHERE "notnull" AND dflt_value IS NULL';
    const filler = (type: unknown) => (type === 'TEXT' ? randomUUID() : type === 'BLOB' ? randomBytes(9) : 1);
    const columns = schema.prepare(required).all(table);
    metadata.insert(table, { ...Object.fromEntries(columns.map(({ name, type }) => [name, filler(type)])), ...values });
  };
  const download = () => downloadState(store, { metadataKey }, target);
  const assertRecovered = async (): Promise<void> => {
    metadata.copyTo(`${path}.expected`);
    assert.deepEqual((await download()).damage, []);
    assert.deepEqual(rowsOf(join(target, 'state.db')), rowsOf(`${path}.expected`));
  };
  const objects = async () => (await store.list('metadata/')).objects.filter(({ name }) => !name.endsWith('-copy'));
  return { directory, target, metadata, store, makeUploader, insert, download, assertRecovered, objects };
}

function rowsOf(path: string): string[] {
  using database = new DatabaseSync(path);
  const sources = [...tablesOf(database), 'pragma_user_version'];
  const read = (source: string) => database.prepare(`SELECT * FROM ${source}`).all();
  return sources.flatMap((source) => read(source).map((row) => source + JSON.stringify(row))).sort();
}

for (const backend of ['SQLite', 'Postgres']) {
  test(`${backend}: random writes, rollbacks and lost responses leave an exact copy`, scaled(), async (context) => {
    const { metadata, store, makeUploader, insert, assertRecovered } = await setUp(context, backend);
    const uploader = makeUploader();
    const writes: ((id: string) => unknown)[] = [
      (id) => metadata.byId('projects', id) ?? insert('projects', { id }),
      (id) => metadata.byId('projects', id) && insert('passwords', { project_id: id }),
      (id) => metadata.run(db.deleteFrom('projects').where('id', '=', id)),
      (id) => metadata.byId('operations', id) ?? insert('operations', { id }),
      (id) => metadata.update('operations', id, { error: randomUUID() }),
      (id) => metadata.run(db.deleteFrom('operations').where('id', '<=', id)),
      (id) => insert('ids_moves', { timeline_id: id }),
      (id) => metadata.run(db.updateTable('ids_moves').set({ timeline_id: id }).where('timeline_id', '>', id)),
      (id) => insert('api_keys', { name: id }),
      (id) => metadata.run(db.deleteFrom('api_keys').where('name', '=', id)),
      () => insert('consumption_beginnings', {}),
      () => insert('audit_entries', {}),
    ];
    const steps = fc.array(fc.tuple(fc.constantFrom(...writes), fc.constantFrom('a', "it's ?", '🙂')));
    const property = fc.property(steps, steps, steps, async (first, undone, second) => {
      for (const [write, id] of first) write(id);
      store.plan = ({ operation }) => (operation === 'put' ? { kind: 'lost-reply' } : undefined);
      await uploader.flush().catch(() => {});
      store.plan = HEALTHY;
      const failing = (): never => {
        for (const [write, id] of undone) write(id);
        throw new Error('undone');
      };
      assert.throws(() => metadata.transaction(failing), /undone/);
      metadata.transaction(() => second.forEach(([write, id]) => write(id)));
      await uploader.flush();
      await assertRecovered();
    });
    await fc.assert(property, { numRuns: rounds(8, 200), endOnFailure: true });
  });

  test(`${backend}: a scan is consistent while rows change, and a later change is small`, async (context) => {
    const { metadata, store, makeUploader, insert, assertRecovered, objects } = await setUp(context, backend);
    metadata.transaction(() => {
      for (const table of ['operations', 'consumption_periods'] as const) {
        for (let count = 0; count < 2_100; count++) insert(table, {});
      }
    });
    const uploader = makeUploader();
    store.plan = () => {
      metadata.run(db.deleteFrom('operations').where('id', 'like', `${randomUUID().slice(0, 2)}%`));
      insert('operations', {});
    };
    await uploader.flush();
    store.plan = HEALTHY;
    await uploader.flush();
    insert('users', {});
    await uploader.flush();
    await assertRecovered();
    assert.ok((await objects()).at(-1)!.sizeBytes < 1_000);
  });

  test(`${backend}: the ID of a deleted row is not used again`, async (context) => {
    const { target, metadata, makeUploader, insert, download } = await setUp(context, backend);
    insert('api_keys', {});
    metadata.run(db.deleteFrom('api_keys'));
    await makeUploader().flush().then(download);
    using copy = new DatabaseSync(join(target, 'state.db'));
    assert.equal(copy.prepare("SELECT seq FROM sqlite_sequence WHERE name = 'api_keys'").get()?.['seq'], 1);
  });

  test(`${backend}: the writes of an idle platform wait for the stop`, async (context) => {
    const { metadata, makeUploader, insert, assertRecovered, objects } = await setUp(context, backend);
    const uploader = makeUploader();
    insert('api_keys', { name: 'key' });
    uploader.start();
    await uploader.flush();
    insert('consumption_periods', {});
    metadata.update('api_keys', 1, { name: 'key', last_used_at: 5 });
    assert.equal(uploader.delayMs, 0);
    const [before, laterMs] = [await objects(), Date.now() + 2 * 86_400_000];
    context.mock.method(Date, 'now', () => laterMs);
    await uploader.flush();
    assert.deepEqual([before.length, await objects()], [1, before]);
    await uploader.close();
    await assertRecovered();
  });
}

test('a new scan replaces a long log, and keeps the key files', async (context) => {
  const { directory, target, metadata, makeUploader, assertRecovered, objects } = await setUp(context);
  const uploader = makeUploader();
  await uploader.flush();
  for (const name of ['password-key', 'recovery-key']) writeFileSync(join(directory, name), 'secret');
  new Settings(metadata).set('rebuilt-logs', randomBytes(2_200_000).toString('base64'));
  await uploader.flush();
  rmSync(join(directory, 'password-key'));
  do await sleep(10).then(() => uploader.flush());
  while ((await objects()).length > 1);
  await assertRecovered();
  assert.equal(readFileSync(join(target, 'password-key'), 'utf8'), 'secret');
  assert.throws(() => readFileSync(join(target, 'recovery-key')), /ENOENT/);
});

test('a new leader’s log counts once it is complete, whatever the old leader writes', async (context) => {
  const old = await setUp(context);
  const { store } = old;
  const next = await setUp(context, 'SQLite', store);
  next.metadata.transaction(() => Array.from({ length: 2_100 }, () => next.insert('users', {})));
  const [oldUploader, nextUploader] = [old.makeUploader(), next.makeUploader()];
  await oldUploader.flush();
  store.plan = (call) => (call.name.endsWith('2-00000001') ? OUTAGE(call) : undefined);
  await assert.rejects(nextUploader.flush(), /could not upload the metadata/);
  assert.ok(nextUploader.delayMs > 0);
  await old.assertRecovered();
  store.plan = HEALTHY;
  await nextUploader.flush();
  old.insert('users', {});
  await oldUploader.flush();
  await next.assertRecovered();
});

test('an empty store, a gap and a misplaced entry are errors', async (context) => {
  const { store, makeUploader, insert, download, objects } = await setUp(context);
  await assert.rejects(download(), /has no metadata/);
  const uploader = makeUploader();
  for (let count = 0; count < 3; count++) await uploader.flush().then(() => insert('users', {}));
  const [first, second] = await objects();
  await store.delete(second!.name);
  assert.match((await download()).damage.join(), new RegExp(`${second!.name} is missing`));
  await store.put(second!.name, await store.get(first!.name));
  await store.delete(first!.name);
  assert.match((await download()).damage.join(), new RegExp(`${second!.name} is corrupt`));
  await store.delete(`${first!.name}-copy`);
  await assert.rejects(download(), /is incomplete/);
});

test('a day after a deletion, a new scan replaces the log', async (context) => {
  const { metadata, makeUploader, insert, objects } = await setUp(context);
  const uploader = makeUploader();
  insert('users', {});
  uploader.start();
  await uploader.flush();
  metadata.run(db.deleteFrom('users'));
  await uploader.flush();
  const laterMs = Date.now() + 2 * 86_400_000;
  context.mock.method(Date, 'now', () => laterMs);
  await uploader.flush();
  await uploader.close();
  assert.match((await objects()).at(-1)!.name, /2$/);
});

test('an entry waits for the WAL, and has no change that was made meanwhile', async (context) => {
  let countBeforeWal: number | undefined;
  const storeWal = async (): Promise<void> => {
    insert('users', { name: 'later' });
    countBeforeWal = (await sleep(20).then(objects)).length;
  };
  const { target, makeUploader, insert, download, objects } = await setUp(context, 'SQLite', undefined, { storeWal });
  await makeUploader().flush().then(download);
  assert.equal(countBeforeWal, 0);
  assert.doesNotMatch(rowsOf(join(target, 'state.db')).join(), /later/);
});

test('during an outage, only a shorter retention period waits', async (context) => {
  const { store, makeUploader } = await setUp(context);
  const uploader = makeUploader();
  const sent: number[] = [];
  const sender = new RetentionSender({ setRetention: async (_, periodMs) => void sent.push(periodMs) }, log);
  store.plan = OUTAGE;
  for (const periodMs of [50, 10, 60, 20, 30]) await sender.send('tenant', periodMs, uploader);
  assert.deepEqual(sent, [50, 60]);
  store.plan = HEALTHY;
  await uploader.flush();
  assert.deepEqual(sent, [50, 60, 30]);
});
