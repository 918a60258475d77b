/**
 * Renders results.ts into the benchmarks page, the README and the chart. Run it after a change to the results. In the
 * pages, it replaces only the text between `<!-- results:NAME -->` and `<!-- end -->`.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { chartSvg, type Bar } from './chart.ts';
import { RESULTS, type Table } from './results.ts';

type Row = readonly string[];

const ROOT = join(import.meta.dirname, '../..');
const BLOCK = /(<!-- results:(\w+) -->\n)[^]*?(<!-- end -->)/g;
const { agents, branches, cluster, coldScan, commitCosts, commits, leases, merge, reads, wake } = RESULTS;
const { clones, cloudDisk, heavyWrites } = RESULTS;

const oneSafekeeper = range(commits.rows['1 client'], commits.rows['8 clients'], commits.rows['32 clients']);
const threeSafekeepers = range(commits.rows['Three safekeepers, 8 clients, socket']);
const heavy = range(
  heavyWrites.rows['Rate of load, index builds, backfill'],
  heavyWrites.rows['Rate of vacuum'],
  heavyWrites.rows['Rate of random writes'],
);
const vacuum = range(heavyWrites.rows['Rate of vacuum']);
const limited = range(
  cloudDisk.rows['Rate of load, index builds, backfill'],
  cloudDisk.rows['Rate of vacuum'],
  cloudDisk.rows['Rate of random writes'],
);
const warmWake = range(wake.rows['Wake with the cache']);
const coldWake = range(wake.rows['Wake without the cache']);
const laterBranch = range(clones.rows['From the request to the first write']);
const firstBranch = range(clones.rows['The same, the first time']);
const agentSteps = range(...Object.values(agents.rows));
const shortTests = range(leases.rows['Tests per second, 4 workers, 10 MB']);

const RATES: readonly Bar[] = [
  ['Heavy writes on a limited disk', limited],
  ['Commits, one safekeeper', oneSafekeeper],
  ['Warm reads', range(...Object.values(reads.rows))],
  ['Bulk insert', range(commits.rows['Bulk insert, rows/s, socket'])],
  ['Cluster commits, against standbys', range(cluster.rows['Ratio of commits, round trips of 0.2 and 1 ms'])],
  ['Commits, three safekeepers', threeSafekeepers],
  ['The same with 1 ms flushes', range(commitCosts.rows['The same, three safekeepers'])],
  ['Reads after heavy writes', range(heavyWrites.rows['Rate of point reads, join'])],
  ['Short tests, against clones', shortTests],
  ['Heavy writes', heavy],
  ['Agent steps, against clones', agentSteps],
  ['Cold scan, against the OS cache', range(...Object.values(coldScan.rows))],
];
const TIMES: readonly Bar[] = [
  ['Branch of a series, against a clone', laterBranch],
  ['First branch, against a clone', firstBranch],
  ['Wake with the cache, against a start', warmWake],
  ['Wake without the cache', coldWake],
  ['New 10 MB test database, against a clone', range(leases.rows['Without a pool, 10 MB'])],
  ['p99 latency of heavy writes', range(heavyWrites.rows['Their p99 latency'])],
  ['Merge, against one statement', range(...Object.values(merge.rows))],
];

const README: Table = {
  commands: [],
  columns: ['Measurement', 'Result'],
  rows: {
    'Create a branch on an idle platform': branches.rows['Create a branch, idle platform, 1,000 present'],
    "Time to a new branch's first write, against a clone in Postgres 18": [
      `${laterBranch} × in a series of branches; otherwise slower than a clone`,
    ],
    "Rate of short tests, and of agents' steps, against clones": [`${shortTests}, and ${agentSteps} ×`],
    'Wake to the first row, with and without the cache': [`${warmWake} and ${coldWake} × the start of plain Postgres`],
    'Commits on small data, one and three safekeepers': [`${oneSafekeeper}, and ${threeSafekeepers} × plain Postgres`],
    'Heavy writes on 2 GB, against a Postgres sized for the machine': [`${heavy} ×; vacuum ${vacuum} ×`],
    'The same with checkpoints, on a disk with the limits of a cloud volume': [`${limited} ×`],
  },
};

/** Returns a message for each generated file that differs from the results. */
export function staleResults(): string[] {
  return Object.entries(generatedFiles())
    .filter(([path, text]) => !existsSync(join(ROOT, path)) || readFileSync(join(ROOT, path), 'utf8') !== text)
    .map(([path]) => `${path}: differs from bench/results/results.ts: run bin/node bench/results/render.ts`);
}

function generatedFiles(): Record<string, string> {
  const shown = Object.entries<Table>(RESULTS).filter(([, { rows }]) => Object.keys(rows).length > 0);
  return {
    'README.md': fill('README.md', { summary: README }),
    'docs/reference/benchmarks.md': fill('docs/reference/benchmarks.md', Object.fromEntries(shown)),
    'docs/images/benchmarks.svg': chartSvg(RATES, TIMES),
  };
}

function fill(path: string, tables: Readonly<Record<string, Table>>): string {
  const page = readFileSync(join(ROOT, path), 'utf8');
  const markers = [...page.matchAll(BLOCK)].map((match) => match[2]!);
  const names = Object.keys(tables);
  const unmatched = [...markers, ...names].filter((name) => markers.includes(name) !== names.includes(name));
  if (unmatched.length > 0) throw new Error(`${path}: needs both a table and its markers for ${unmatched.join(', ')}`);
  return page.replace(BLOCK, (_match, start: string, name: string, end: string) => {
    return `${start}${markdown(name, tables[name]!)}\n${end}`;
  });
}

function markdown(name: string, { commands, release, columns, rows }: Table): string {
  const line = (cells: Row): string => {
    if (cells.length !== columns.length) throw new Error(`${name}: row "${cells[0]}" needs ${columns.length} cells`);
    return `| ${cells.join(' | ')} |\n`;
  };
  return [
    commands.length > 0 ? `\`\`\`sh\n${commands.join('\n')}\n\`\`\`\n\n` : '',
    release === undefined ? '' : `Release: ${release}.\n\n`,
    line(columns),
    `|${'---|'.repeat(columns.length)}\n`,
    ...Object.entries(rows).map(([label, cells]) => line([label, ...cells])),
  ].join('');
}

/** Returns the lowest and highest ratio in the last cells of the rows, as "0.93 to 1.00", or the only ratio. */
function range(...rows: readonly Row[]): string {
  const ratios = rows.flatMap((row) => row.at(-1)!.split(/[,;] /));
  const invalid = ratios.find((ratio) => !(Number(ratio) > 0));
  if (invalid !== undefined) throw new Error(`"${invalid}" in bench/results/results.ts must be a ratio, such as 0.95`);
  ratios.sort((a, b) => Number(a) - Number(b));
  return [...new Set([ratios[0], ratios.at(-1)])].join(' to ');
}

if (import.meta.main) {
  for (const [path, text] of Object.entries(generatedFiles())) writeFileSync(join(ROOT, path), text);
}
