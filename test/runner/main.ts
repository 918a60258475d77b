/** The test runner behind `npm test`, `npm run test:all` and `npm run test:slow`. */
import { existsSync, writeFileSync } from 'node:fs';
import { constants } from 'node:os';
import { relative } from 'node:path';
import { parseArgs } from 'node:util';
import * as programs from '../clients/programs.ts';
import { saveDurations } from './durations.ts';
import { nameOf, planRun } from './plan.ts';
import { runJobs } from './run-jobs.ts';
import { TIERS } from './tiers.ts';

const USAGE = `Usage: npm test -- [OPTION]... [AREA]...
Runs the quick suite, or all test files whose path contains an AREA.

  --all              run the whole default suite
  --rest             run the default suite without the tests of the quick suite
  --slow             run the slow tests instead, and the tests of computes on the other Postgres versions
  --tier TIER        run all files of this tier (${TIERS.join(', ')}); can be repeated
  --sanitize         build the shim with AddressSanitizer and UBSan, and fail if they report an error
  --require-programs fail at once if a program of .ci/install is missing
  --list             print the selected files instead of running them
  --verbose          print each test with its times, the output of files that pass, and the slowest files
  --save-durations   update durations.json, which makes the longest files start first
  --save-names FILE  write the names of the tests to FILE`;
const OPTIONS = {
  help: { type: 'boolean', short: 'h' },
  all: { type: 'boolean' },
  rest: { type: 'boolean' },
  slow: { type: 'boolean' },
  tier: { type: 'string', multiple: true },
  sanitize: { type: 'boolean' },
  'require-programs': { type: 'boolean' },
  list: { type: 'boolean' },
  verbose: { type: 'boolean' },
  'save-durations': { type: 'boolean' },
  'save-names': { type: 'string' },
} as const;

// Exit explicitly on a signal, because the default action would skip the handlers that clean up.
for (const signal of ['SIGINT', 'SIGTERM'] as const)
  process.on(signal, () => process.exit(128 + constants.signals[signal]));
const { values: options, positionals: areas } = orExit(() => parseArgs({ allowPositionals: true, options: OPTIONS }));
if (options.help) {
  console.log(USAGE);
  process.exit(0);
}
orExit(checkOptions);
const paths = areas.map((area) => (/^\.?\//.test(area) && existsSync(area) ? relative('.', area) : area));
const jobs = orExit(() => planRun({ ...options, areas: paths }));
let hasPassed = true;
if (options.list) console.log(jobs.map(nameOf).join('\n'));
else {
  const report = await runJobs(jobs, { isVerbose: options.verbose === true, isSanitized: options.sanitize === true });
  if (options['save-durations']) saveDurations(report.seconds);
  if (options['save-names'] !== undefined) writeFileSync(options['save-names'], `${report.names.sort().join('\n')}\n`);
  hasPassed = report.failures.length === 0;
}
// Exit explicitly, because a process that a failed test has left behind may hold a pipe of the runner open.
process.stdout.write('', () => process.exit(hasPassed ? 0 : 1));

function orExit<T>(step: () => T): T {
  try {
    return step();
  } catch (error) {
    console.error(`${(error as Error).message}\n"npm test -- --help" lists the options.`);
    return process.exit(2);
  }
}

function checkOptions(): void {
  if ([options.all, options.rest, options.slow].filter(Boolean).length > 1)
    throw new Error('specify only one of --all, --rest and --slow');
  if (options['save-durations'] && options.slow) throw new Error('the durations are those of the default suite');
  if (!options['require-programs']) return;
  const missing = Object.entries(programs)
    .filter(([name, reason]) => name.startsWith('no') && typeof reason === 'string')
    .filter(([name]) => name !== 'noOldestSysroot' || process.arch === 'x64')
    .map(([, reason]) => `\n  ${String(reason)}`);
  if (missing.length > 0) throw new Error(`this run needs the programs of .ci/install, but${missing.join('')}`);
}
