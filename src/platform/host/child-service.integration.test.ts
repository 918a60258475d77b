/**
 * This file is both the test and the child service under test. ChildService starts a child by running the parent's main
 * script again, which in this test is this file.
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readlinkSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createLog } from '../../base/log.ts';
import { runServiceProcess } from '../../base/process/service-process.ts';
import { credentialsOf } from '../../base/trust/identity.test-data.ts';
import { ChildService, type ChildServiceOptions } from './child-service.ts';

const ROLE = 'a-service-for-tests';

if (process.argv[2] === ROLE) {
  await runServiceProcess(() => Promise.resolve({ service: { close: () => Promise.resolve() }, ready: {} }));
}

async function startService(context: TestContext, options: Partial<ChildServiceOptions> = {}): Promise<ChildService> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-child-service-'));
  const credentials = await credentialsOf(Buffer.alloc(32), 'proxy');
  const service = await ChildService.start({
    name: 'test',
    command: [ROLE],
    config: () => ({ credentials }),
    logFile: join(directory, 'log'),
    log: createLog({ name: 'test', level: 'silent' }),
    ...options,
  });
  context.after(async () => {
    await service.stop();
    rmSync(directory, { recursive: true });
  });
  return service;
}

test('a service that is started by hand prints an explanation without a stack trace', () => {
  for (const input of ['', 'status\n']) {
    const { status, stderr } = spawnSync(process.execPath, [import.meta.filename, ROLE], { input, encoding: 'utf8' });
    assert.equal(status, 2);
    assert.match(stderr, new RegExp(`^strata: ${ROLE} is an internal service: run "strata start" .*\n$`));
  }
});

async function until(condition: () => boolean, what: string): Promise<void> {
  const deadline = Date.now() + 20_000;
  while (!condition()) {
    assert(Date.now() < deadline, `in vain: ${what}`);
    await sleep(20);
  }
}

function isAlive(pid: number | undefined): boolean {
  try {
    readlinkSync(`/proc/${pid}/exe`);
    return true;
  } catch {
    return false;
  }
}

test('a hung service is killed and restarted', async (context) => {
  const service = await startService(context, { pingIntervalMs: 50 });
  const { pid } = service;
  await sleep(1_000);
  assert.equal(service.pid, pid, 'it answers, so it is left alone');
  process.kill(pid!, 'SIGSTOP');
  await until(() => service.pid !== pid && isAlive(service.pid), 'it runs again');
  assert(!isAlive(pid));
  assert.equal(service.restartCount, 1);
});

test('concurrent metrics requests get the same result, or none if the service hangs', async (context) => {
  const service = await startService(context);
  const [first, second] = await Promise.all([service.metrics(), service.metrics()]);
  assert(first?.some(({ name }) => name === 'process_cpu_seconds_total'));
  assert.deepEqual(second, first);
  process.kill(service.pid!, 'SIGSTOP');
  assert.equal(await service.metrics(), undefined);
  process.kill(service.pid!, 'SIGCONT');
});

test('SIGTERM to a single service restarts it', async (context) => {
  const service = await startService(context);
  const { pid } = service;
  process.kill(pid!, 'SIGTERM');
  await until(() => service.pid !== pid && isAlive(service.pid), 'it runs again');
});

test('during platform shutdown, a service ignores signals until the supervisor stops it', async (context) => {
  const service = await startService(context, { isPlatformStopping: () => true });
  process.kill(service.pid!, 'SIGTERM');
  process.kill(service.pid!, 'SIGINT');
  await sleep(1_500);
  assert(isAlive(service.pid));
  await service.stop();
  assert(!isAlive(service.pid));
});

test('a hung service does not delay shutdown', async (context) => {
  const service = await startService(context, { pingIntervalMs: 200 });
  process.kill(service.pid!, 'SIGSTOP');
  await sleep(700);
  const startMs = Date.now();
  await service.stop();
  assert(Date.now() - startMs < 5_000);
});
