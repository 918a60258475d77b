/**
 * `npm run bench`: measures Strata and plain Postgres with the same binaries, in the same run on the same machine.
 * Results are medians of several rounds.
 */
import { Command, InvalidArgumentError, Option } from 'commander';
import { afterWrites } from './storage/after-writes.ts';
import { agents } from './branches/agents.ts';
import { apiReads } from './branches/api-reads.ts';
import { append } from './storage/append.ts';
import { awakeEndpoints } from './compute/awake-endpoints.ts';
import { branchCreation } from './branches/branch-creation.ts';
import { bulkInsert } from './storage/bulk-insert.ts';
import { catchUp } from './storage/catch-up.ts';
import { busyBranches } from './compute/busy-branches.ts';
import { busyParent } from './branches/busy-parent.ts';
import { overload } from './compute/overload.ts';
import { changes } from './storage/changes.ts';
import { clones } from './branches/clones.ts';
import { cluster } from './cluster/cluster.ts';
import { commitLatency } from './storage/commit-latency.ts';
import { computeCache } from './compute/compute-cache.ts';
import { coldScan } from './compute/cold-scan.ts';
import { confinement } from './compute/confinement.ts';
import type { Contenders } from './harness/contenders.ts';
import { controlPlane } from './branches/control-plane.ts';
import { decode } from './storage/decode.ts';
import { devSwitch } from './branches/dev-switch.ts';
import { durableCommits } from './storage/durable-commits.ts';
import { emptyDisk } from './storage/empty-disk.ts';
import { failover } from './storage/failover.ts';
import { fastForward } from './branches/fast-forward.ts';
import { features } from './features/features.ts';
import { followLoad } from './branches/follow-load.ts';
import { follow, followBranch } from './branches/follow.ts';
import { forwardedWrites } from './proxy/forwarded-writes.ts';
import { getPage } from './storage/get-page.ts';
import { growth } from './storage/growth.ts';
import { cloudDisk, heavyWrites } from './storage/heavy-writes.ts';
import { history } from './branches/history.ts';
import { idleMemory } from './compute/idle-memory.ts';
import { ingest } from './storage/ingest.ts';
import { largeDatabase } from './branches/large-database.ts';
import { leaseCosts, leases } from './leases/leases.ts';
import { majorUpgrade } from './branches/major-upgrade.ts';
import { formatTable, type Row } from './harness/measure.ts';
import { manyProjects } from './branches/many-projects.ts';
import { masks, masksLargeRefresh } from './branches/masks.ts';
import { manyTables } from './branches/many-tables.ts';
import { mergeSchema } from './branches/merge-schema.ts';
import { merging } from './branches/merging.ts';
import { metadataLatency } from './cluster/metadata-latency.ts';
import { nestedBranches } from './storage/nested-branches.ts';
import { newBranch } from './branches/new-branch.ts';
import { load, requirePgbench } from './harness/pgbench.ts';
import { pool } from './proxy/pool.ts';
import { encryption, recovery, uploadInterval } from './storage/recovery.ts';
import { redo } from './storage/redo.ts';
import { replicaLag } from './compute/replica-lag.ts';
import { revert } from './branches/revert.ts';
import { sandbox } from './compute/sandbox.ts';
import { scale as sizes } from './storage/scale.ts';
import { scaleUp } from './compute/scale-up.ts';
import { shardIngest } from './shards/ingest.ts';
import { shardReport } from './shards/report.ts';
import { shardRouting } from './shards/routing.ts';
import { shardSizes, shardSplit, shardUndo } from './shards/split.ts';
import { slowDisk } from './harness/slow-disk.ts';
import { slowReads } from './storage/slow-reads.ts';
import { space } from './storage/space.ts';
import { sqlOverHttp } from './proxy/sql-over-http.ts';
import { BenchedPlatform } from './harness/strata.ts';
import { type Vanilla, withVanilla } from './harness/vanilla.ts';
import { wake, wakeReads } from './compute/wake.ts';
import { warmReads } from './compute/warm-reads.ts';
import { proxyOverhead } from './proxy/proxy-overhead.ts';

const QUESTIONS: Readonly<Record<string, (contenders: Contenders) => Promise<Row[]>>> = {
  'warm-reads': warmReads,
  'durable-commits': durableCommits,
  'bulk-insert': bulkInsert,
  'cold-scan': coldScan,
  wake,
  'wake-reads': wakeReads,
  failover,
  'idle-memory': idleMemory,
  'replica-lag': replicaLag,
  'awake-endpoints': awakeEndpoints,
  'branch-creation': branchCreation,
  'sql-over-http': sqlOverHttp,
};

/** The benchmarks that do their own setup, and do not use the Strata platform that the remaining benchmarks share. */
const PART_QUESTIONS: Readonly<Record<string, (options: { readonly quick: boolean }) => Promise<Row[]>>> = {
  'api-reads': apiReads,
  append,
  'busy-branches': busyBranches,
  overload,
  sandbox,
  confinement,
  'compute-cache': computeCache,
  'commit-latency': commitLatency,
  'control-plane': controlPlane,
  decode,
  'dev-switch': devSwitch,
  redo,
  ingest,
  'catch-up': catchUp,
  'get-page': getPage,
  'slow-reads': slowReads,
  'empty-disk': emptyDisk,
  recovery,
  encryption,
  'upload-interval': uploadInterval,
  'nested-branches': nestedBranches,
  'new-branch': newBranch,
  'busy-parent': busyParent,
  changes,
  clones,
  masks,
  'masks-large-refresh': masksLargeRefresh,
  'many-projects': manyProjects,
  'many-tables': manyTables,
  merging,
  'merge-schema': mergeSchema,
  revert,
  'fast-forward': fastForward,
  history,
  'major-upgrade': majorUpgrade,
  follow,
  'follow-branch': followBranch,
  features,
  'follow-load': followLoad,
  'large-database': largeDatabase,
  scale: sizes,
  growth,
  'heavy-writes': heavyWrites,
  'cloud-disk': cloudDisk,
  'after-writes': afterWrites,
  space,
  'proxy-overhead': proxyOverhead,
  'forwarded-writes': forwardedWrites,
  'scale-up': scaleUp,
  pool,
  agents,
  leases,
  'lease-costs': leaseCosts,
  cluster,
  'metadata-latency': metadataLatency,
  'shard-routing': shardRouting,
  'shard-report': shardReport,
  'shard-split': shardSplit,
  'shard-sizes': shardSizes,
  'shard-undo': shardUndo,
  'shard-ingest': shardIngest,
};

const KNOWN = [...Object.keys(PART_QUESTIONS), ...Object.keys(QUESTIONS)];
/** These take too long or too much disk space for a default run, or need root. */
const ONLY_BY_NAME = ['large-database', 'cloud-disk', 'clones', 'leases', 'agents', 'features'];

interface Options {
  readonly quick: boolean;
  readonly only: readonly string[];
  /** Extra latency of each disk flush, in milliseconds. */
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
    'Asks Strata and a vanilla Postgres in turns, and prints figures and ratios. Without options: all but the largest.',
  )
  .option('--quick', 'short rounds, for a look', false)
  .addOption(
    new Option('--only <names>', `some of the questions, with commas between: ${KNOWN.join(', ')}`)
      .argParser(parseNames)
      .default(
        KNOWN.filter((name) => !ONLY_BY_NAME.includes(name)),
        `all but ${ONLY_BY_NAME.join(', ')}`,
      ),
  )
  .option('--sync-delay <ms>', 'both on a disk whose flushes take so much longer', parseMilliseconds, 0)
  .option('--json', 'the rows as JSON instead of a table', false)
  .parse()
  .opts<Options>();
const platformNames = names.filter((name) => name in QUESTIONS);
if (
  platformNames.length > 0 ||
  names.some((name) => name.startsWith('shard-')) ||
  [
    'space',
    'proxy-overhead',
    'pool',
    'new-branch',
    'cluster',
    'sandbox',
    'confinement',
    'heavy-writes',
    'cloud-disk',
  ].some((name) => names.includes(name))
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
      // Wait until Strata's storage has finished the background work left by the previous benchmark. Plain Postgres has
      // no such work left after its checkpoint.
      await strata.caughtUp();
      rows.push(...(await QUESTIONS[name]!({ vanilla, strata, env, ...size })));
    }
  } finally {
    await strata.destroy();
  }
}

/**
 * Parses a comma-separated list of benchmark names. Returns them in the order of `KNOWN`, not in the given order,
 * because some benchmarks suspend a compute that others need.
 */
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
