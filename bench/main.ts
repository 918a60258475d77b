/**
 * `npm run bench`: Strata and vanilla Postgres (the same binaries) in the same run on the same machine; medians of several rounds.
 */
import { Command, InvalidArgumentError, Option } from 'commander';
import { agents } from './agents.ts';
import { append } from './append.ts';
import { awakeEndpoints } from './awake-endpoints.ts';
import { branchCreation } from './branch-creation.ts';
import { bulkInsert } from './bulk-insert.ts';
import { changes } from './changes.ts';
import { cluster } from './cluster/cluster.ts';
import { commitLatency } from './commit-latency.ts';
import { computeCache } from './compute-cache.ts';
import { coldScan } from './cold-scan.ts';
import type { Contenders } from './contenders.ts';
import { controlPlane } from './control-plane.ts';
import { decode } from './decode.ts';
import { durableCommits } from './durable-commits.ts';
import { failover } from './failover.ts';
import { fastForward } from './fast-forward.ts';
import { forwardedWrites } from './forwarded-writes.ts';
import { getPage } from './get-page.ts';
import { growth } from './growth.ts';
import { idleMemory } from './idle-memory.ts';
import { ingest } from './ingest.ts';
import { leases } from './leases/leases.ts';
import { majorUpgrade } from './major-upgrade.ts';
import { formatTable, type Row } from './measure.ts';
import { mergeSchema } from './merge-schema.ts';
import { merging } from './merging.ts';
import { nestedBranches } from './nested-branches.ts';
import { newBranch } from './new-branch.ts';
import { load, requirePgbench } from './pgbench.ts';
import { pool } from './pool.ts';
import { redo } from './redo.ts';
import { replicaLag } from './replica-lag.ts';
import { scale as sizes } from './scale.ts';
import { scaleUp } from './scale-up.ts';
import { shardIngest } from './shards/ingest.ts';
import { shardRouting } from './shards/routing.ts';
import { shardSizes, shardSplit, shardUndo } from './shards/split.ts';
import { slowDisk } from './slow-disk.ts';
import { space } from './space.ts';
import { sqlOverHttp } from './sql-over-http.ts';
import { BenchedPlatform } from './strata.ts';
import { type Vanilla, withVanilla } from './vanilla.ts';
import { wake } from './wake.ts';
import { warmReads } from './warm-reads.ts';
import { wayIn } from './way-in.ts';

const QUESTIONS: Readonly<Record<string, (contenders: Contenders) => Promise<Row[]>>> = {
  'warm-reads': warmReads,
  'durable-commits': durableCommits,
  'bulk-insert': bulkInsert,
  'cold-scan': coldScan,
  wake,
  failover,
  'idle-memory': idleMemory,
  'replica-lag': replicaLag,
  'awake-endpoints': awakeEndpoints,
  'branch-creation': branchCreation,
  'sql-over-http': sqlOverHttp,
};

/** Questions to parts of Strata, for which no platform is started. */
const PART_QUESTIONS: Readonly<Record<string, (options: { readonly quick: boolean }) => Promise<Row[]>>> = {
  append,
  'compute-cache': computeCache,
  'commit-latency': commitLatency,
  'control-plane': controlPlane,
  decode,
  redo,
  ingest,
  'get-page': getPage,
  'nested-branches': nestedBranches,
  'new-branch': newBranch,
  changes,
  merging,
  'merge-schema': mergeSchema,
  'fast-forward': fastForward,
  'major-upgrade': majorUpgrade,
  scale: sizes,
  growth,
  space,
  'way-in': wayIn,
  'forwarded-writes': forwardedWrites,
  'scale-up': scaleUp,
  pool,
  agents,
  leases,
  cluster,
  'shard-routing': shardRouting,
  'shard-split': shardSplit,
  'shard-sizes': shardSizes,
  'shard-undo': shardUndo,
  'shard-ingest': shardIngest,
};

const KNOWN = [...Object.keys(PART_QUESTIONS), ...Object.keys(QUESTIONS)];

interface Options {
  readonly quick: boolean;
  readonly only: readonly string[];
  /** Milliseconds. */
  readonly syncDelay: number;
  readonly json: boolean;
}

const {
  quick,
  only: names,
  syncDelay,
  json,
} = new Command('npm run bench --')
  .description(
    'Asks Strata and a vanilla Postgres in turns, and prints figures and ratios. Without options: everything.',
  )
  .option('--quick', 'short rounds, for a look', false)
  .addOption(
    new Option('--only <names>', `some of the questions, with commas between: ${KNOWN.join(', ')}`)
      .argParser(parseNames)
      .default(KNOWN, 'all'),
  )
  .option('--sync-delay <ms>', 'both on a disk whose flushes take so much longer', parseMilliseconds, 0)
  .option('--json', 'the rows as JSON instead of a table', false)
  .parse()
  .opts<Options>();
const platformNames = names.filter((name) => name in QUESTIONS);
if (
  platformNames.length > 0 ||
  names.some((name) => name.startsWith('shard-')) ||
  ['space', 'way-in', 'pool', 'new-branch', 'cluster'].some((name) => names.includes(name))
)
  requirePgbench();
const env = syncDelay === 0 ? {} : slowDisk(syncDelay);
const scale = quick ? 5 : 20;
const rows: Row[] = [];

for (const name of names) {
  const question = PART_QUESTIONS[name];
  if (question === undefined) continue;
  console.error(`${name} …`);
  rows.push(...(await question({ quick })));
}

if (platformNames.length > 0) await withVanilla(askPlatform, env);
console.log(json ? JSON.stringify(rows, undefined, 2) : formatTable(rows));

async function askPlatform(vanilla: Vanilla): Promise<void> {
  const strata = await BenchedPlatform.start([], env);
  try {
    const size = quick ? { rounds: 1, seconds: 3, scale } : { rounds: 3, seconds: 10, scale };
    console.error('loading both …');
    await load(vanilla.connectionString, scale);
    await load(strata.connectionString, scale);
    for (const name of platformNames) {
      console.error(`${name} …`);
      await strata.caughtUp(); // as vanilla has after its checkpoint, and with what the last question has left
      rows.push(...(await QUESTIONS[name]!({ vanilla, strata, env, ...size })));
    }
  } finally {
    await strata.destroy();
  }
}

/** In the order that they have here: some leave no compute awake for others. */
function parseNames(text: string): string[] {
  const given = text.split(',');
  const unknown = given.find((name) => !KNOWN.includes(name));
  if (unknown !== undefined) throw new InvalidArgumentError(`There is no question "${unknown}".`);
  return KNOWN.filter((name) => given.includes(name));
}

function parseMilliseconds(text: string): number {
  const value = Number(text);
  if (!(value >= 0)) throw new InvalidArgumentError('Give milliseconds, such as 1 or 0.5.');
  return value;
}
