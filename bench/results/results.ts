/**
 * The recorded results of the benchmarks. After a run, edit the rows here, and run `bin/node bench/results/render.ts`.
 * It writes the tables of docs/reference/benchmarks.md and of the README, and the chart. Figures are strings, so that
 * they keep the precision with which they were measured.
 */

export interface Table {
  /** The commands that produce the figures. */
  readonly commands: readonly string[];
  /** The release that was measured. Older results did not record it. */
  readonly release?: string;
  readonly columns: readonly string[];
  /** Each key is the first cell of its row. For the chart, the last cell must be a list of ratios. */
  readonly rows: Readonly<Record<string, readonly string[]>>;
  /** Secondary figures, which stand only in this file. The page omits a table that has no other rows. */
  readonly details?: Table['rows'];
}

const BENCH = 'npm run bench -- --only';
const QUICK = 'npm run bench -- --quick --only';
const BUILT = 'STRATA_MAIN=dist/main.js';
const RESULT = ['Measurement', 'Result'];
const RATIO = ['Measurement', 'Postgres', 'Strata', 'Ratio'];

export const RESULTS = {
  reads: {
    commands: [`${BENCH} warm-reads`],
    columns: ['Warm reads: socket; TCP', 'Postgres (tps)', 'Strata (tps)', 'Ratio'],
    rows: {
      'Full scan, socket only': ['2.3', '2.3', '0.97'],
      '1 client': ['13,345; 9,068', '12,110; 8,307', '0.91; 0.92'],
      '8 clients': ['23,366; 13,250', '20,376; 12,147', '0.87; 0.92'],
    },
  },
  connections: {
    commands: [`${QUICK} proxy-overhead,pool,sql-over-http`],
    columns: RESULT,
    rows: {
      'Socket handoff, against a direct connection': ['0.98 to 1.09 ×; 0.91 × with a connection per transaction'],
      'Pooled reads, against PgBouncer 1.18.0': ['0.97 × with 32 clients; 1.11 × with 200'],
      'Pooled latency, 10,000 clients': ['2.9 s; p99 1.2 × that'],
    },
    details: {
      'Pooler CPU per transaction': ['61 µs; PgBouncer 44 µs'],
      '`POST /sql`, beyond a TCP query': ['0.48 ms; 1.12 ms on the API port'],
    },
  },
  commits: {
    commands: [`${BENCH} durable-commits,bulk-insert`],
    columns: ['Commits: socket; TCP', 'Postgres (tps)', 'Strata (tps)', 'Ratio'],
    rows: {
      '1 client': ['4,821; 3,571', '4,608; 3,431', '0.96; 0.96'],
      '8 clients': ['8,537; 4,324', '8,235; 4,018', '0.96; 0.93'],
      '32 clients': ['7,928; 5,682', '7,657; 5,666', '0.97; 1.00'],
      'Three safekeepers, 8 clients, socket': ['9,703', '6,006', '0.62'],
      'Bulk insert, rows/s, socket': ['878,430', '649,809', '0.74'],
    },
  },
  commitCosts: {
    commands: [`${BENCH} durable-commits,append,commit-latency`],
    columns: RESULT,
    rows: {
      'Ratio with 1 ms flushes (`--sync-delay 1`)': ['0.91 to 1.01'],
      'The same, three safekeepers': ['0.53'],
    },
    details: {
      'CPU per commit': ['137 to 359 µs; Postgres 118 to 284 µs'],
      'CPU per commit, three safekeepers': ['248 µs; Postgres 138 µs'],
      'Appending to a safekeeper': ['310 MB/s; RAM disk 401; plain `O_DSYNC` file 1,092'],
      'Durable write, one safekeeper': ['0.22 ms, p99 0.78; disk alone 0.12'],
      'Durable write, three safekeepers': ['0.29 ms, p99 1.32; disk alone 0.13'],
    },
  },
  heavyWrites: {
    commands: [`${BUILT} ${BENCH} heavy-writes`],
    release: '0.20.0',
    columns: ['Measurement', 'Ratio'],
    rows: {
      'Rate of load, index builds, backfill': ['0.85, 0.78, 0.80'],
      'Rate of vacuum': ['0.49'],
      'Rate of random writes': ['0.83'],
      'Their p99 latency': ['1.24'],
      'Rate of point reads, join': ['0.99, 1.06'],
      'Bytes written': ['1.18'],
      'CPU time': ['1.68'],
    },
    details: {
      'Lowest and highest rate of load, index builds, backfill': ['0.75 to 0.87, 0.71 to 1.12, 0.79 to 0.85'],
      'The same of vacuum, random writes, point reads': ['0.40 to 0.93, 0.83 to 0.92, 0.89 to 1.10'],
    },
  },
  writeCosts: {
    commands: [],
    columns: ['For 3.0 GB of WAL', 'Plain Postgres', 'Compute', 'Safekeeper', 'Pageserver', 'Others'],
    rows: {},
    details: {
      'Written, GB': ['13.4', '8.9', '4.0', '2.9', '0.0'],
      'CPU time, s': ['326', '353', '41', '143', '11'],
    },
  },
  cloudDisk: {
    commands: [`${BUILT} ${BENCH} cloud-disk`],
    release: '0.20.0',
    columns: ['Measurement', 'Ratio'],
    rows: {
      'Rate of load, index builds, backfill': ['1.20, 1.09, 1.27'],
      'Rate of vacuum': ['1.04'],
      'Rate of random writes': ['1.73'],
      'Their p99 latency': ['0.21'],
      'Rate of point reads, join': ['1.06, 1.10'],
      'Bytes written': ['0.63'],
      'CPU time': ['1.04'],
    },
  },
  afterWrites: {
    commands: [`${BUILT} ${BENCH} after-writes`],
    release: '0.20.0',
    columns: ['Directly after updates of 140,000 rows', 'Result'],
    rows: {
      '1,000 cold lookups; cold scan of 700,000 rows': ['1.7; 3.1 s'],
      'Versions of one row': ['1.4 s'],
      "`kill -9` of the pageserver to a new branch's first row": ['1.9 s'],
      '`strata recover` to the first row': ['5.0 s'],
    },
    details: { 'Layers after the load and ten such updates': ['234 MB'] },
  },
  largeDatabase: {
    commands: [`${BUILT} ${BENCH} large-database`],
    release: '0.16.0',
    columns: ['Step', 'Time', 'Peak disk', 'Object store afterwards'],
    rows: {
      'First copy, logical': ['741 s', '12.5 GB', '3.5 GB'],
      'Cutover that counts the rows': ['138 s', '13.2 GB', '3.6 GB'],
      'New branch: first row; first scan': ['0.9; 93 s', '12.4 GB', '3.3 GB'],
      'Cold start: first row; first scan': ['0.6; 68 s', '12.0 GB', '3.3 GB'],
      'Masked copy, five masked columns': ['1,117 s', '24.6 GB', '12.8 GB'],
    },
  },
  soak: {
    commands: [`${BUILT} npm run soak`],
    release: '0.20.0',
    columns: ['Quarter of the hour', '1', '2', '3', '4'],
    rows: {
      'Disk, median MB': ['1,675', '1,789', '1,902', '1,985'],
      'Memory, median MB': ['1,387', '1,459', '1,545', '1,601'],
      'Commits per second, mean': ['1,761', '1,617', '2,334', '2,338'],
    },
    details: {
      'Masked branch, median MB': ['295', '295', '295', '295'],
      'Open files, median': ['1,037', '1,130', '1,103', '1,109'],
    },
  },
  wake: {
    commands: [`${BUILT} ${QUICK} wake`],
    columns: ['To the first row', 'p50', 'p99', 'Ratio'],
    rows: {
      'Start of plain Postgres': ['89 ms', '99 ms', ''],
      'Wake with the cache': ['98 ms', '164 ms', '1.10'],
      'Wake without the cache': ['123 ms', '197 ms', '1.38'],
    },
  },
  recovery: {
    commands: [`${BENCH} wake-reads,failover,empty-disk,recovery,encryption,upload-interval`],
    columns: RESULT,
    rows: {
      'Scan of 750 MB from the bucket': ['6.1 s; 2.28 × the 2.7 s from disk'],
      '`strata recover` to the first row': ['10.6 s for 1 GB of narrow rows; 9.5 s for 10 GB of wide rows'],
    },
    details: {
      'First 300 lookups without the cache': ['100 ms; 31 ms after prefetching'],
      '`kill -9` of Postgres to the next commit': ['225 ms; maximum 269'],
      'First row from the bucket': ['728 ms; 249 ms from disk'],
      'With encryption, against without': ['Scan 0.91 ×; ingest 7.7 MB/s, 1.19 × (noise)'],
      'Commits, uploading every 5 s against 5 min': ['0.88 and 1.04 × in two runs'],
    },
  },
  scaling: {
    commands: [`${BENCH} replica-lag,forwarded-writes,scale-up,compute-cache,idle-memory`, `${QUICK} awake-endpoints`],
    columns: RESULT,
    rows: {
      'Replication lag': ['15 ms, p99 19'],
      Resizing: ['7 ms on request; 13 s after load starts'],
      'Reads, 25% of pages cached': ['9,514 tps; fully cached 31,318'],
      'Writes, 25% of pages cached': ['1,856 tps; fully cached 5,487'],
      'Idle platform, proportional set size': ['212 MB; 236 MB directly after loading'],
      'Each active endpoint': ['23 MB, plus 2.9 MB in the platform'],
    },
    details: {
      'Forwarded write': ['0.9 ms; direct 0.4 ms; the next read 14 ms'],
      'Adding a replica': ['167 ms on request; 12 s after load starts'],
    },
  },
  branches: {
    commands: [`${BENCH} control-plane,branch-creation,new-branch,growth`],
    columns: RESULT,
    rows: {
      'Create a branch, idle platform, 1,000 present': ['3.4 ms'],
      'Its p99': ['8.2 ms; 15 ms with `STRATA_BENCH_BRANCHES=10000`'],
      'From creation to the first row': ['Branch 66 ms; project 84 ms'],
      'Disk per branch': ['18 kB; after a wake, 280 kB more, WAL, and at least 2 MB of cache'],
      "First branch's read and scan rates": ['0.84 and 0.96 × the warm parent (784 MB); 0.83 and 1.00 (7.5 GB)'],
      'The same without a lender': ['0.61 and 0.18 (784 MB); 0.37 and 0.16 (7.5 GB)'],
      'Directly after loading 10 GB': ['Branch creation 60 ms; wake 1 s'],
    },
    details: {
      'With 10,000 branches': ['Listing 0.5 s; platform start 2.3 s'],
      'Pageserver memory per branch': ['5 kB; about 30 kB after a wake'],
      "Parent's commits while lending, p99": ['2.4 ms; otherwise 1.1 ms'],
      "Page reads beside another branch's scan, p99": ['6.1 ms'],
      'Memory during a load of 10 GB': ['Pageserver 0.8 GB; safekeepers 0.2 GB'],
    },
  },
  hardBranches: {
    commands: [`${BUILT} ${BENCH} many-tables`],
    release: '0.16.0',
    columns: RESULT,
    rows: {
      'Wake, 20,000 tables against 20': ['275 ms (2.2 ×); without the cache 505 ms (2.9 ×)'],
      'New branch, the same': ['453 ms (1.2 ×); after a suspend 734 ms (2.8 ×)'],
    },
  },
  busyParent: {
    commands: [`${BUILT} ${BENCH} busy-parent`],
    release: '0.20.0',
    columns: RESULT,
    rows: {
      'Branch and scan of 450 MB, parent under pgbench': ["1.9 s; 1.95 × the parent's own scan"],
      'Disk growth after five such branches': ['135 MB, for 98 MB of WAL'],
    },
  },
  clones: {
    commands: [`${BUILT} ${BENCH} clones`],
    release: '0.20.0',
    columns: ['15 MB; 1 GB', 'Clone (ms)', 'Strata (ms)', 'Ratio'],
    rows: {
      'From the request to the first write': ['88; 107', '46; 46', '0.53; 0.43'],
      'The same, the first time': ['237; 388', '351; 303', '1.48; 0.78'],
      Deletion: ['21; 22', '12; 12', '0.56; 0.54'],
      'CPU time of both': ['60; 82', '451; 444', '7.5; 5.4'],
    },
  },
  agents: {
    commands: [`${BUILT} ${QUICK} agents`],
    release: '0.20.0',
    columns: ['Workers × steps, on 58 MB', 'Clones (steps/s)', 'Strata (steps/s)', 'Peak memory, disk', 'Ratio'],
    rows: {
      '10 × 5': ['12.5', '4.6', '1,291, 172 MB', '0.37'],
      '50 sibling branches': ['12.1', '5.6', '1,557, 109 MB', '0.46'],
      '5 × 1': ['14.1', '4.1', '514, 18 MB', '0.29'],
    },
  },
  // BranchBench (https://arxiv.org/abs/2604.17180) ran with its harness (https://github.com/ElaineAng/db-fork) at
  // b0b7b04: full configurations, the Neon backend without its branch cap, and generated TPC-C data. `software_dev`
  // needs `schema_changes: 2`, and `simulation` needs `max_connections=1100`. Each `simulation` run had one or two
  // failed comparisons, because the harness deletes branches that it compares. The API's times are those of a request
  // on a new connection every 100 ms.
  branchBench: {
    commands: [],
    release: 'before 0.9.0, except the last row',
    columns: ['Workflow', '1 warehouse; 5 warehouses'],
    rows: {},
    details: {
      '`failure_repro`': ['8; 9 s'],
      '`data_cleaning`': ['42; 92 s'],
      '`software_dev`': ['188; 865 s, with about 40 GB of disk'],
      '`mcts`': ['343; 624 s'],
      '`simulation`': ['556; 1,160 s'],
      '`simulation` on 0.19.0, 1 warehouse': ['375 s. At most 0.37 s for `/health`, 0.39 s for `GET /projects`'],
    },
  },
  leases: {
    commands: [`${BUILT} STRATA_BENCH_GB=1 ${QUICK} leases`],
    release: '0.20.0',
    columns: RATIO,
    rows: {
      'New database from a pool, 10 MB': ['', '21 ms', ''],
      'Without a pool, 10 MB': ['41 ms', '74 ms', '1.82'],
      'Without a pool, 1 GB': ['61 ms', '69 ms', '1.13'],
      'Tests per second, 4 workers, 10 MB': ['21.8', '13.5', '0.62'],
    },
  },
  overload: {
    commands: [`${BUILT} ${BENCH} busy-branches,overload,many-projects`, `${BENCH} sandbox,confinement`],
    columns: RESULT,
    rows: {
      'Connecting to 60 busy branches': ['4.7 s; maximum 7.2'],
      'Wake beside their first queries; beside later ones': ['0.8 s, p99 2.3; 1.0 s, p99 2.1'],
      'Branch creation, the same': ['0.3 s, p99 5.0; 0.2 s, p99 1.1'],
      '300 new branches; 300 wakes at once (0.19.0)': [
        'First client 0.29; 0.15 s. Last client 24; 15 s (0.7.1: 24; 16 s)',
      ],
      'Commit p99 meanwhile': ['57; 76 ms'],
      'Idle CPU with 5,000 projects (0.19.0)': ['0.8 to 0.9% of a core; 5% until storage has flushed them'],
      'Commits beside a runaway sandbox (0.13.1, on tmpfs)': ['0.56 × if it inserts; otherwise 0.75 to 0.85 ×'],
      'Beside its inserts': ['Branch creation 252 ms, not 50; cold wake and scan 1.0 s, not 0.2'],
    },
    details: {
      'Listing beside their first queries; beside later ones': ['40 ms, p99 526; 34 ms, p99 291'],
      'Longest API read during 300 new branches; wakes': ['0.12; 0.10 s'],
      'Confined against unconfined (0.13.1)': ['Reads 1.26 × (noise); commits 1.01 ×; wake time 1.05 ×, cold 0.90 ×'],
      '5,000 projects, against a small platform': ['Wake 1.03 ×, CLI 0.99 ×; 10,000 branches instead, 0.98 and 0.99'],
    },
  },
  follow: {
    commands: [`${BUILT} ${BENCH} follow`],
    columns: ['Postgres 15 source, 1 GB', 'Logical', 'Physical'],
    rows: {
      'First copy': ['54 s; 1.48 × `pg_dump` into `psql`', '11 s; 1.95 × `pg_basebackup`'],
      'Lag at 1,000 commits/s': ['101 ms, p99 269; seconds if short of CPU', '72 ms, p99 165'],
      'New branch, against an ordinary project': ['241 ms; 1.33 ×', '557 ms; 2.62 ×. At 10 GB, 2.39 × (0.7.1)'],
      'Cutover without checksums': ['2.1 s', '1.4 s'],
    },
    details: {
      '1,200 tables, 5 inserts/s (`follow-load`)': ['Lag 322 ms; 3.8% of a core on the source', ''],
    },
  },
  masks: {
    commands: [`${BUILT} ${BENCH} masks`],
    columns: ['Five masked columns', '1 million rows', '10 million rows'],
    rows: {
      'First copy, against an import': ['18 s; 2.17 ×', '111 s; 1.31 ×'],
      'Refresh of 1,000 rows': ['2.8 s', '1.9 s'],
    },
    details: {
      'Peak worker memory': ['134 MB', '208 MB'],
    },
  },
  upgrade: {
    commands: [`${BUILT} STRATA_BENCH_GB=10 ${BENCH} major-upgrade`],
    columns: ['Postgres 17 to 18', '100 MB', '10 GB'],
    rows: { Pause: ['5.4 s', '5.8 s'], 'Whole request': ['9.3 s', '10.0 s'] },
  },
  cluster: {
    commands: [`${QUICK} cluster,metadata-latency`],
    columns: RESULT,
    rows: {
      'Ratio of commits, round trips of 0.2 and 1 ms': ['0.86, 0.69'],
      'Reads, against a direct connection': ['0.63 ×; 0.46 × with the endpoint in `options`'],
      'Cold wake': ['411 ms'],
      'Failover after a lost host': ['Compute 5.2 s; pageserver 5.6 s; leader 4.8 s'],
      'A metadata query of 10 s': ['Delays wakes and the API by 10 s; longest commit 49 ms'],
    },
    details: {
      'CPU time': ['About 2 ms per commit, 450 ms per cold wake'],
      "Pause of a project's move": ['48 ms; maximum 58'],
      'Failover after a kill': ['Agent up to 5.7 s; leader up to 1.8 s'],
    },
  },
  kubernetes: {
    commands: ['npm run test:kubernetes'],
    columns: RESULT,
    rows: {
      'To the first row': ['`helm install` 33 s; cold wake 256 ms; new branch 305 ms'],
      "Failover of a compute's node": ['5.9 s; 11.3 s if it also has the leader, proxy and storage'],
    },
    details: {
      'Idle compute pod': ['84 MB'],
    },
  },
  shards: {
    commands: [
      `export ${BUILT}`,
      `${BENCH} shard-routing,shard-report,shard-ingest,shard-split,shard-sizes,shard-undo`,
    ],
    columns: RESULT,
    rows: {
      'Point reads, 2 shards against unsharded': ['Simple 0.77 ×; extended 0.73 ×; prepared 0.67 ×; latency 1.24 ×'],
      'Writes, 4 shards of 0.25 CU against 1': ['3.38 ×'],
      'Report over 10 million rows': ['91 s; proxy memory grows from 71 to 108 MiB'],
      'Split under load': ['264 to 526 ms'],
      'Wait of moving keys': ['Writes 501 to 1,929 ms; reads 296 to 708 ms'],
      'Wait of writes to staying keys': ['85 to 1,037 ms; 23 to 221 ms before the split'],
    },
    details: {
      '`COPY`, 2 shards against unsharded': ['0.81 ×'],
      'Split directly after loading': ['431 ms at 1 GB; 1,233 ms at 10 GB'],
      'Idle split, 1 GB against 0.1 GB': ['1.09 × the time'],
      'Undo, 50,000 rows': ['1.4 s; pause 29 to 67 ms; waits 288 ms (moving), 268 ms (staying)'],
    },
  },
  merge: {
    commands: [`${BENCH} merging`],
    columns: ['Merge of 100,000 rows', 'One statement', 'Strata', 'Ratio'],
    rows: {
      'Update, insert, delete among 10 million': ['1.0, 0.4, 0.1 s', '4.0, 3.0, 2.5 s', '3.9, 7.3, 23.1'],
      'Delete without a key': ['0.3 s', '4.6 s', '15.5'],
    },
    details: {
      'Update of an indexed column': ['1.2 s', '5.6 s', '4.8'],
      'Update, two-column key': ['0.6 s', '4.6 s', '8.4'],
    },
  },
  mergeCosts: {
    commands: [`${BENCH} merging`, `${BUILT} ${BENCH} merge-schema,fast-forward`],
    columns: RESULT,
    rows: {
      'Diff; preview, 1,000 of a million rows': ['83; 192 ms. With cold computes 452; 876 ms'],
      'Longest wait of one write to a merged row': ['60 ms'],
      'The same, continuous writes': ['2.1 s for 100,000 rows; 35 ms for 1,000'],
      'Merge of one column, 1,000; 10,000 tables': ["2.0; 2.4 s. Other projects' connections wait up to 193 ms"],
      'Fast-forward, 20,000; 2 million rows': ['3.3; 4.9 s'],
    },
    details: {
      'Update merge beside writes to other rows': ['4.3 s; p99 6 ms per write'],
      'Longest wait of continuous writes, `--max-wait 100ms`': ['169 ms, and the merge fails'],
    },
  },
  history: {
    commands: [`${BUILT} ${BENCH} history,revert`],
    release: '0.18.0',
    columns: RESULT,
    rows: {
      'Of a million commits: the newest 50; the largest': ['42 ms; 3.7 s'],
      'Ten versions of a row; a key that never existed': ['4.1; 15 s'],
      'Revert of 1,000 rows among 1; 10 million': ['1.2; 1.1 s'],
      'Revert of 500,000; 5 million rows': ['32; 351 s, or 4.5; 4.0 × the statement on Strata. 375 MB for both'],
      Bisect: ['5.4 s'],
    },
  },
  coldScan: {
    commands: [`${QUICK} cold-scan`],
    columns: ['Measurement', 'Postgres, OS cache', 'Strata', 'Ratio'],
    rows: { 'Cold scan of 67 MB': ['1,786 MB/s', '391 MB/s', '0.22'] },
  },
  pageserver: {
    commands: [`${QUICK} get-page,ingest,catch-up`, `${BENCH} nested-branches`],
    columns: RESULT,
    rows: {
      'Through 1,000 nested branches': ['61 µs; root 60 µs; in process 1.34 ×'],
      'Catch-up: one timeline; two': ['62; 56 MB/s; without threads 49; 56'],
    },
    details: {
      'GetPage: image; ten WAL records': ['92 µs, p99 172; 50 µs, p99 638. Without a store 20 to 51 µs'],
      'The same in batches': ['679; 296 MB/s. Without a store 4,162 MB/s'],
      'Previously read images': ['60 µs; 1,754 MB/s in batches'],
      'WAL ingest': ['109 MB/s; decoding alone 486'],
    },
  },
  other: {
    commands: [],
    columns: ['Command', 'Result'],
    rows: {
      '`bin/strata backup`, 836 MB': ['76 MB in 10 s; later backups 1 s'],
      'API request, metadata in Postgres': ['About 3 × the time with SQLite'],
      '`npm test`': ['2 min 40 s (0.20.0)'],
    },
    details: {
      '`--only masks-large-refresh`, 120,000 of 2 million rows': ['32 s on a busy machine'],
      '`--only dev-switch`': ['410 ms; 1.14 × `branches list`'],
      'First `npm start`': ['About 5 s'],
      '`bin/strata safekeepers add`': ['Commits pause for 2 s'],
      '`CREATE DATABASE … STRATEGY FILE_COPY`': ['About 100 MB/s'],
    },
  },
} as const satisfies Record<string, Table>;
