/**
 * Concurrent clients keep invariants on shards with the means that work on one Postgres, also while shards are split
 * and processes are killed. The workloads rely only on the isolation table of docs/reference/sharding.md.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { rounds, slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { Random } from '../../simulation/random.ts';
import { counters } from './invariants/counters.ts';
import { families } from './invariants/families.ts';
import { jobs } from './invariants/jobs.ts';
import { Load, sqlOf, type Workload } from './invariants/load.ts';
import { transfers } from './invariants/transfers.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const ROUNDS = rounds(1, 10);
const WORKLOADS = { transfers, counters, families, jobs };
const ALL = Object.values(WORKLOADS);

const shop = new ShardedAccounts();

describe('invariants under concurrent clients', slow(), () => {
  before(async () => {
    await shop.start();
    const settings = ['strata.scatter = on', 'strata.multi_shard = on', "deadlock_timeout = '100ms'"];
    await shop.sql(settings.map((setting) => `ALTER DATABASE stratadb SET ${setting}`).join(';'));
    for (const { schema } of ALL) await shop.sql(schema);
    await shop.change('s1/split');
  });
  after(() => shop.destroy());

  async function underLoad(workloads: readonly Workload[], work: (load: Load, random: Random) => Promise<void>) {
    const random = new Random(SEED);
    const load = new Load(() => shop.connect(), workloads, random);
    try {
      for (let round = 0; round < ROUNDS; round++) await work(load, random);
    } finally {
      await load.stop();
    }
    const client = await shop.connect();
    try {
      for (const workload of workloads) await workload.verify(sqlOf(client));
    } finally {
      await client.end();
    }
  }

  /** A layout change yields to a client's table lock with status 423, and must then be requested again. */
  async function change(action: string): Promise<void> {
    const path = `${shop.projectPath}/branches/${shop.branchId}/shards/${action}`;
    const attempt = async (): Promise<boolean> => {
      const { status, body } = await shop.platform.api('POST', path, { timeout_ms: 120_000 });
      assert(status < 300 || status === 423, JSON.stringify(body));
      return status !== 423;
    };
    await waitUntil(attempt, `${action} succeeds`, 180_000);
  }

  for (const [name, workload] of Object.entries(WORKLOADS)) {
    test(`concurrent clients keep the invariant of ${name} (seed ${SEED})`, () =>
      underLoad([workload], (load) => load.progress(8)));
  }

  test(`the invariants hold during splits and undos (seed ${SEED})`, () =>
    underLoad(ALL, async (load, random) => {
      await load.easeUntil(change(`${random.pick(await shop.names())}/split`));
      await load.progress(1);
      const shards = await shop.shards();
      await load.easeUntil(change(`${shards.find((shard) => shard.first_bucket % 2048 > 0)!.name}/undo`));
    }));

  for (const victim of ['proxy', 'home shard', 'last shard'] as const) {
    test(`the invariants hold when the ${victim} is killed (seed ${SEED})`, () =>
      underLoad(ALL, async (load, random) => {
        const { endpoint_id: endpointId } = (await shop.shards()).at(victim === 'home shard' ? 0 : -1)!;
        load.expectsCrashes = true;
        await sleep(random.between(200, 1500));
        if (victim === 'proxy') shop.platform.killService('proxy');
        else await shop.killCompute((path) => path.includes(endpointId!));
        await load.progress(1);
      }));
  }
});
