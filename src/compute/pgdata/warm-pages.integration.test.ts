import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { deflateRawSync } from 'node:zlib';
import { WARM_PAGES_PATH } from '../../api/files/decoding-files.ts';
import type { PostgresProcessOptions } from '../process/postgres-process.ts';
import { Warming } from './warm-pages.ts';

/** Returns options for a fake `postgres` that writes its PID to a file and then sleeps. */
function options(context: TestContext): PostgresProcessOptions {
  const dataDir = mkdtempSync(join(tmpdir(), 'strata-warm-'));
  context.after(() => rmSync(dataDir, { recursive: true }));
  const binDir = join(dataDir, 'bin');
  mkdirSync(binDir);
  writeFileSync(
    join(binDir, 'postgres'),
    `#!/bin/sh\necho $$ >${dataDir}/new\nmv ${dataDir}/new ${dataDir}/pid\nexec sleep 60\n`,
  );
  chmodSync(join(binDir, 'postgres'), 0o755);
  writeFileSync(join(dataDir, WARM_PAGES_PATH), deflateRawSync('base/5/1259 0 1\n'));
  const installation = { binDir, build: binDir, pgVersion: 17 } as PostgresProcessOptions['installation'];
  return { installation, dataDir, logFile: join(dataDir, 'log'), user: undefined };
}

test('SIGKILL of the prewarm process calls onKilled, but SIGINT and SIGTERM do not', async (context) => {
  for (const [signal, isLost] of [
    ['SIGINT', false],
    ['SIGTERM', false],
    ['SIGKILL', true],
  ] as const) {
    const given = options(context);
    let isKilled = false;
    const warming = new Warming(given, () => (isKilled = true));
    const pidFile = join(given.dataDir, 'pid');
    while (!existsSync(pidFile)) await sleep(10);
    const pid = Number(readFileSync(pidFile, 'utf8'));
    const group = execFileSync('ps', ['-o', 'pgid=', '-p', String(pid)], { encoding: 'utf8' });
    assert.equal(Number(group), pid, 'a signal from the terminal would reach it');
    process.kill(pid, signal);
    while (existsSync(`/proc/${pid}`)) await sleep(10);
    await sleep(10);
    assert.equal(isKilled, isLost, signal);
    await warming.stop();
  }
});

test('prewarming waits while its branch yields to production, and then starts again', async (context) => {
  const given = options(context);
  const pidFile = join(given.dataDir, 'pid');
  let [isYielding, checkCount, isKilled] = [true, 0, false];
  const check = (): boolean => {
    checkCount++;
    return isYielding;
  };
  const warming = new Warming(given, () => (isKilled = true), check);
  context.after(() => warming.stop());
  const until = async (isSo: () => boolean): Promise<void> => {
    while (!isSo()) await sleep(10);
  };
  await until(() => checkCount >= 2);
  for (let round = 0; round < 2; round++) {
    assert(!existsSync(pidFile), 'no process has started');
    isYielding = false;
    await until(() => existsSync(pidFile));
    const pid = Number(readFileSync(pidFile, 'utf8'));
    rmSync(pidFile);
    isYielding = true;
    await until(() => !existsSync(`/proc/${pid}`));
  }
  assert.equal(isKilled, false);
});

test('a failure to spawn the prewarm process does not crash the agent', (context) => {
  const given = JSON.stringify(options(context));
  const script = `
    const { Warming } = await import(${JSON.stringify(new URL('warm-pages.ts', import.meta.url).href)});
    const { openSync } = await import('node:fs');
    const warming = new Warming(${given}, () => {});
    try { for (;;) openSync('/dev/null'); } catch {}
    setTimeout(() => warming.stop().then(() => process.stdout.write('stopped')), 700);`;
  const limited = 'ulimit -n 100; exec "$0" --input-type=module -e "$1"';
  assert.equal(execFileSync('sh', ['-c', limited, process.execPath, script], { encoding: 'utf8' }), 'stopped');
});
