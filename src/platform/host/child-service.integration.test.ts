/**
 * This file is both the test and the child service under test. ChildService starts a child by running the parent's main
 * script again, which in this test is this file.
 */
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, readlinkSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Writable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createLog } from '../../base/log.ts';
import { runServiceProcess } from '../../base/process/service-process.ts';
import type { Credentials } from '../../base/trust/credentials.ts';
import { credentialsOf } from '../../base/trust/identity.test-data.ts';
import { ChildService, type ChildServiceOptions } from './child-service.ts';

const ROLE = 'a-service-for-tests';
const SUPERVISOR = 'a-supervisor-for-tests';

if (process.argv[2] === ROLE) {
  await runServiceProcess(async (config: { credentials: Credentials; failure?: string; isStuck?: boolean }) => {
    if (config.failure !== undefined) throw new Error(config.failure);
    const close = async (): Promise<void> => {
      if (config.isStuck === true) await sleep(600_000);
      process.stderr.write('closed\n');
    };
    return { service: { close }, ready: {} };
  });
}

if (process.argv[2] === SUPERVISOR) {
  const credentials = await credentialsOf(Buffer.alloc(32), 'proxy');
  const log = createLog({ name: 'test', level: 'silent' });
  const options = { name: 'test', command: [ROLE], config: () => ({ credentials }), logFile: process.argv[3]!, log };
  console.log(String((await ChildService.start(options)).pid));
  await sleep(600_000);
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

test('a service closes cleanly when asked to stop, and dies at once if its supervisor dies', async () => {
  const config = JSON.stringify({ credentials: await credentialsOf(Buffer.alloc(32), 'proxy') });
  const run = async (end: (input: Writable) => void) => {
    const child = spawn(process.execPath, [import.meta.filename, ROLE]);
    child.stdin.write(`${config}\n`);
    await once(child.stdout, 'data');
    end(child.stdin);
    return Promise.all([once(child, 'exit'), text(child.stderr)]);
  };
  assert.deepEqual(await run((input) => input.write('stop\n')), [[0, null], 'closed\n']);
  assert.deepEqual(await run((input) => input.end()), [[null, 'SIGKILL'], '']);
});

test('a service that cannot start reports the reason', async (context) => {
  const credentials = await credentialsOf(Buffer.alloc(32), 'proxy');
  const config = () => ({ credentials, failure: 'a setting is "wrong"' });
  await assert.rejects(startService(context, { config }), /test stopped while starting \(a setting is "wrong"\): see /);
});

test('a service has its own Unix session', async (context) => {
  const { pid } = await startService(context);
  const [, , , sessionId] = readFileSync(`/proc/${pid}/stat`, 'latin1').split(') ')[1]!.split(' ');
  assert.equal(Number(sessionId), pid);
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

test('a service that gets stuck while it stops after a SIGTERM is killed and restarted', async (context) => {
  const credentials = await credentialsOf(Buffer.alloc(32), 'proxy');
  let startCount = 0;
  const config = () => ({ credentials, isStuck: ++startCount === 1 });
  const service = await startService(context, { config, pingIntervalMs: 100 });
  const { pid } = service;
  process.kill(pid!, 'SIGTERM');
  await until(() => service.pid !== pid && isAlive(service.pid), 'it runs again');
});

const skip = spawnSync('setpriv', ['--pdeathsig', 'KILL', 'true']).status !== 0 && 'setpriv is not installed';

test('a hung service dies with its supervisor', { skip }, async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-child-service-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const supervisor = spawn(process.execPath, [import.meta.filename, SUPERVISOR, join(directory, 'log')]);
  const pid = Number(String(await once(supervisor.stdout, 'data')));
  process.kill(pid, 'SIGSTOP');
  supervisor.kill('SIGKILL');
  await until(() => !isAlive(pid), 'it has died');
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
