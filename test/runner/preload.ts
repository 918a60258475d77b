/** Loaded into the process of each test file before that file. */
import childProcess from 'node:child_process';
import { registerHooks, syncBuiltinESMExports } from 'node:module';
import { createServer } from 'node:net';
import { relative } from 'node:path';
import { afterEach } from 'node:test';
import { isMainThread } from 'node:worker_threads';
import { FREE_PORTS } from '../../src/base/net/free-port.ts';
import { CPU_PREFIX, cpuSeconds } from './cpu-time.ts';
import { needsDisk } from './scratch.ts';
import { tierOf } from './tiers.ts';

const PORT_RANGE_COUNT = 10;

if (isMainThread) {
  const file = relative('', process.argv[1] ?? '');
  seedPropertyTests();
  if (tierOf(file) === 'unit') forbidProcesses();
  else if (!needsDisk(file)) process.env['TMPDIR'] = process.env['STRATA_TEST_SCRATCH'];
  reportCpuTime(tierOf(file) !== 'unit');
  await claimPortRange();
  const stateUrl = process.env['STRATA_TEST_STATE'];
  if (stateUrl !== undefined) await (await import('../open-metadata.ts')).prepareSchemas(stateUrl);
}

function reportCpuTime(isOfEachTest: boolean): void {
  process.once('exit', () => console.error(`${CPU_PREFIX.file}${cpuSeconds().toFixed(1)}`));
  if (!isOfEachTest) return;
  let before = 0;
  // A test's time includes the hooks and the background work since the previous test.
  afterEach((context) => {
    const now = cpuSeconds();
    if ('diagnostic' in context) context.diagnostic(`${CPU_PREFIX.test}${Math.max(0, now - before).toFixed(1)}`);
    before = now;
  });
}

/** Makes fast-check use the seed of the run. fast-check is loaded only on demand, because most files do not use it. */
function seedPropertyTests(): void {
  const seeded = new URL('seeded-fast-check.ts', import.meta.url).href;
  // Prisma keeps the older fast-check on which it depends.
  const isOwn = (url = ''): boolean => url !== seeded && !url.includes('/node_modules/');
  registerHooks({
    resolve: (specifier, context, next) =>
      specifier === 'fast-check' && isOwn(context.parentURL)
        ? { url: seeded, shortCircuit: true }
        : next(specifier, context),
  });
}

/**
 * Forbids child processes, to keep the unit tier fast. A violation exits instead of throwing, so that no `catch` can
 * hide it.
 */
function forbidProcesses(): void {
  const reject = (): never => {
    console.trace('a unit test starts a process: name its file *.integration.test.ts');
    return process.exit(1);
  };
  Object.assign(childProcess.ChildProcess.prototype, { spawn: reject });
  Object.assign(childProcess, { spawnSync: reject, execSync: reject, execFileSync: reject });
  syncBuiltinESMExports();
}

/**
 * A stopped platform's ports are free until it starts again, and another test file could take one. So each running
 * file gets its own range. An abstract socket is the lock: the kernel releases it when the process ends.
 */
async function claimPortRange(): Promise<void> {
  const size = Math.floor((FREE_PORTS.end - FREE_PORTS.first) / PORT_RANGE_COUNT);
  for (let index = 0; index < PORT_RANGE_COUNT; index++) {
    const isClaimed = await new Promise<boolean>((resolve) => {
      const lock = createServer().unref();
      lock.once('error', () => resolve(false)).listen(`\0strata-test-ports-${index}`, () => resolve(true));
    });
    if (!isClaimed) continue;
    const first = FREE_PORTS.first + index * size;
    process.env['STRATA_TEST_PORTS'] = `${first}-${first + size}`;
    return;
  }
}
