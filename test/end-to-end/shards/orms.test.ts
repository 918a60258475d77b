/**
 * Runs an application on each of four ORMs (orms/tracker.ts), on shards and on an unsharded twin. Both have the
 * schema that the ORM created. Each operation must succeed, and have the same result on both.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { withoutVerification } from '../../harness/platform.ts';
import { MODELS, type Outcomes, runTracker, SEEDED_ID_END, seedOf, type Tracker, TRACKERS } from './orms/tracker.ts';
import { TwinDatabases } from './twin-databases.ts';

const installed = TRACKERS.filter((tracker) => !tracker.skip);
let twins: TwinDatabases;

const forTracker = ({ program }: Tracker, url: string): string =>
  program[0] === process.execPath ? withoutVerification(url) : url;

async function run(tracker: Tracker, url: string): Promise<Outcomes> {
  return JSON.parse(await runTracker(tracker, forTracker(tracker, url), 'run')) as Outcomes;
}

/** The rows of the application's tables, without the IDs and times that it has generated. */
async function contents({ tableOf }: Tracker, url: string): Promise<string[]> {
  const client = await twins.platform.connect(url);
  const isGenerated = (name: string, value: unknown): boolean =>
    name.endsWith('_at') || (/(^|_)id$/.test(name) && Number(value) > SEEDED_ID_END);
  const lines: string[] = [];
  for (const model of MODELS) {
    for (const row of (await client.query(`SELECT * FROM ${tableOf(model)}`)).rows)
      lines.push(`${model} ${JSON.stringify(row, (name, value: unknown) => (isGenerated(name, value) ? '?' : value))}`);
  }
  await client.end();
  return lines.sort();
}

describe('ORMs on four shards', slow(), () => {
  before(async () => {
    twins = await TwinDatabases.start();
    const { platform, oracleUrl } = twins;
    const create = (tracker: Tracker): Promise<string>[] =>
      [platform.connectionString, oracleUrl].map((url) => runTracker(tracker, forTracker(tracker, url), 'create'));
    await Promise.all(installed.flatMap(create));
    const classes = installed.map(
      ({ tableOf, migrationTables }) =>
        `--sharded ${tableOf('tenant')}=id --reference ${tableOf('plan')} --unsharded ${migrationTables}`,
    );
    await twins.shard(installed.map(seedOf).join(''), `--key tenant_id ${classes.join(' ')}`);
    await twins.resize(4);
    for (const setting of ['scatter', 'multi_shard'])
      await platform.psql(`ALTER DATABASE stratadb SET strata.${setting} = on`, twins.url);
  });
  after(() => twins.platform.destroy());

  for (const tracker of TRACKERS) {
    test(`${tracker.name} gets the results of an unsharded database`, { skip: tracker.skip }, async (t) => {
      const [outcomes, expected] = await Promise.all([run(tracker, twins.url), run(tracker, twins.oracleUrl)]);
      const rejected = Object.entries(outcomes).filter(([, { error }]) => error !== undefined);
      t.diagnostic(`${rejected.length} of ${Object.keys(outcomes).length} operations are rejected`);
      assert.deepEqual(rejected, []);
      assert.deepEqual(outcomes, expected);
      assert.deepEqual(await contents(tracker, twins.url), await contents(tracker, twins.oracleUrl));
    });
  }
});
