import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, test } from 'node:test';
import { IMPORTED, putsOf, RECORD_BYTES, ROOT, START_LSN } from '../../../test/pageserver/crash-writer.ts';
import { replayPoke } from '../../../test/pageserver/history-model.ts';
import { remoteStore, silent } from '../../../test/pageserver/node.ts';
import type { Attachment } from '../../api/cluster/attachments.ts';
import { RETENTION_MS } from '../../api/settings/retention.ts';
import { FileSystemStore } from '../../object-store/file-system-store.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { feedbackOf, WalReceiver } from '../ingest/wal-receiver.ts';
import { INDEXES_PREFIX, LAYERS_PREFIX } from '../remote/object-names.ts';
import { Repairs } from '../serve/repair.ts';
import { Timelines } from '../store/timelines.ts';
import { readWithRepair } from '../timeline/repairing-reads.ts';
import { TenantRemotes } from './tenant-remotes.ts';
import { Tenants } from './tenants.ts';

const TENANT = 'a'.repeat(32);
const TIMELINE = `b${ROOT.slice(1)}`;

describe('a project moves between pageservers without losing data', () => {
  let root: string;
  let store: ObjectStore;
  let latest: number;
  let first: ReturnType<typeof start>;
  let second: ReturnType<typeof start>;
  let attachment: Attachment;

  function start(disk: string) {
    const [dataDir, log] = [join(root, disk), silent];
    const generations = { isLatest: async (generation: number) => generation === latest };
    const remotes = new TenantRemotes({ store, generations, generation: ++latest, log });
    const timelines = new Timelines(dataDir, { replay: replayPoke, log, remote: remotes });
    const repairs = new Repairs({ timelines, remote: remotes, walOf: () => assert.fail('there is no WAL'), log });
    timelines.repair = (damage) => repairs.repair(damage);
    const receiver = new WalReceiver({ safekeepers: [], token: '', timelines, log, repair: timelines.repair });
    const tenants = new Tenants({ dataDir, store, remotes, timelines, receiver, repairs, log });
    return { tenants, timelines, remotes };
  }

  async function attach({ tenants }: typeof first): Promise<Attachment> {
    const next = { tenantId: TENANT, generation: ++latest };
    assert.equal(await tenants.attach({ ...next, retentionMs: RETENTION_MS.max }), undefined);
    return next;
  }

  async function lose(prefix: string): Promise<void> {
    await store.deleteMany((await store.list(prefix)).objects.map(({ name }) => name));
  }

  async function assertWhole({ timelines }: typeof first): Promise<void> {
    for (const [key, image] of IMPORTED) {
      const read = () => timelines.get(TIMELINE).getImage(key, START_LSN);
      assert.deepEqual(await readWithRepair(read, timelines.repair), image);
    }
  }

  beforeEach(async () => {
    root = mkdtempSync(join(tmpdir(), 'strata-tenants-'));
    store = remoteStore(await FileSystemStore.open(join(root, 'store')));
    latest = 0;
    [first, second] = [start('first'), start('second')];
    attachment = await attach(first);
    await first.timelines.import(
      { tenantId: TENANT, timelineId: TIMELINE, pgVersion: 17, lsn: START_LSN, recordLsn: START_LSN - RECORD_BYTES },
      async (target) => {
        for (const [key, image] of IMPORTED) target.put(key, image);
        await target.drain();
      },
    );
    assert(await first.remotes.of(attachment).settled());
  });

  afterEach(async () => {
    for (const { timelines, remotes } of [first, second]) {
      await timelines.close();
      await Promise.all(remotes.all().map((remote) => remote.close()));
    }
    rmSync(root, { recursive: true, force: true, maxRetries: 5 });
  });

  test("a moved project is removed from the previous pageserver's disk", async () => {
    await attach(second);
    await first.tenants.detach(attachment);
    assert.deepEqual(first.tenants.list(), []);
    await assertWhole(second);
  });

  for (const prefix of [LAYERS_PREFIX, INDEXES_PREFIX]) {
    test(`a handover re-uploads a project's lost objects (key prefix ${prefix})`, async () => {
      await lose(prefix);
      await first.tenants.handOver(attachment);
      await attach(second);
      await first.tenants.detach(attachment);
      await assertWhole(second);
    });
  }

  test('a timeline that is deleted during the handover stays deleted', async (context) => {
    const timeline = first.timelines.get(TIMELINE);
    const lsn = START_LSN + RECORD_BYTES;
    for (const [key, value] of putsOf(1, lsn)) timeline.put(key, lsn, value);
    timeline.advance(lsn, START_LSN);
    const handedOver = Promise.withResolvers<void>();
    const put = store.put.bind(store);
    context.mock.method(store, 'put', async (...args: Parameters<typeof put>) => {
      await put(...args);
      if (args[0].endsWith('-deleted')) await handedOver.promise;
    });

    const deleted = first.timelines.delete(TIMELINE);
    await first.tenants.handOver(attachment).finally(handedOver.resolve);
    await attach(second);
    await deleted;
    assert.equal(second.timelines.find(TIMELINE)?.timelineId, undefined);
  });

  test('after a project moves, its old pageserver cannot make safekeepers delete WAL', async () => {
    const [retained, end] = [START_LSN + RECORD_BYTES, START_LSN + 2 * RECORD_BYTES];
    const timeline = first.timelines.get(TIMELINE);
    for (const lsn of [retained, end]) {
      for (const [key, value] of putsOf(1, lsn)) timeline.put(key, lsn, value);
      timeline.advance(lsn, lsn - RECORD_BYTES);
    }
    await timeline.flush();
    const released = async ({ timelines, remotes }: typeof first): Promise<number> => {
      assert(await remotes.of(attachment).settled());
      const { oldestLsn, remoteLsn } = feedbackOf(timelines.get(TIMELINE));
      return Math.min(oldestLsn, remoteLsn);
    };
    assert.equal(await released(first), START_LSN);

    await timeline.setHorizon({ lsn: end, timeMs: 0, slotLsn: retained });
    first.timelines.takeMoved();
    assert.equal(await released(first), retained);
    assert.deepEqual([...first.timelines.takeMoved()], [timeline], 'the safekeepers are told');

    await attach(second);
    assert.equal(await released(second), retained);
    await timeline.setHorizon({ lsn: end, timeMs: 0 });
    assert.equal(await released(first), retained, 'it is fenced');
  });

  test('a project is recovered from its old pageserver if the object store lost it', async () => {
    await lose('');
    await attach(second);
    await first.tenants.detach(attachment);
    assert.deepEqual(first.tenants.list(), [{ tenantId: TENANT, generation: 0 }]);

    await first.tenants.handOver(await attach(first));
    await attach(second);
    await assertWhole(second);
  });
});
