import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { createLog } from '../log.ts';
import { setTimeout as sleep } from 'node:timers/promises';
import { findCpus, pinToCpus, shareOf, SharedCpu } from './cpu-affinity.ts';

const log = createLog({ name: 'test', level: 'silent' });

test('shareOf pins the commit path to the last CPU only on machines with 2 to 4 CPUs', () => {
  for (const [all, shared] of [
    ['0-1', '1'],
    ['0,2', '2'],
    ['4-5,8-9', '9'],
  ] as const) {
    assert.deepEqual(shareOf(all), { all, shared });
  }
  for (const all of ['0', '3', '0-7', '0-2,4-5', '']) assert.equal(shareOf(all), undefined, all);
});

test("pinToCpus sets a process's CPU affinity, and ignores a process that does not exist", async (context) => {
  const child = spawn('sleep', ['60']);
  context.after(() => child.kill());
  const { pid } = child;
  assert(pid !== undefined);
  const cpus = findCpus() ?? { all: '0', shared: '0' };
  for (const list of [cpus.shared, cpus.all]) {
    await pinToCpus(list, pid, log);
    // Skip the assertion if the test fell back to CPU 0 because `findCpus` returned nothing. This process might not be
    // allowed to run on CPU 0, so pinning may have failed.
    if (cpus.all === '0') continue;
    assert.match(readFileSync(`/proc/${pid}/status`, 'latin1'), new RegExp(`^Cpus_allowed_list:\\s*${list}$`, 'm'));
  }
  await pinToCpus('0', 2 ** 30, log);
});

test('the processes that handle commits stay on one CPU while any walsender is pinned', async (context) => {
  const found = findCpus();
  if (found === undefined) return context.skip('there are not few processors');
  const cpu = new SharedCpu(found, log);
  const children = [spawn('sleep', ['60']), spawn('sleep', ['60'])];
  context.after(() => children.forEach((child) => child.kill()));
  const isOn = async (list: string, pid = process.pid): Promise<void> => {
    const pattern = new RegExp(`^Cpus_allowed_list:\\s*${list}$`, 'm');
    for (const deadline = Date.now() + 20_000; !pattern.test(readFileSync(`/proc/${pid}/status`, 'latin1'));) {
      assert(Date.now() < deadline, `process ${pid} does not run on ${list}`);
      await sleep(5);
    }
  };
  const service = (isSharing: boolean): number => {
    const child = spawn('sleep', ['60']);
    context.after(() => child.kill());
    cpu.place(child, isSharing);
    return child.pid!;
  };
  const early = service(true);
  const [first, second] = children.map(({ pid }) => cpu.pinSender(pid!));
  for (const pid of [process.pid, early, ...children.map((child) => child.pid)]) await isOn(found.shared, pid);
  const late = service(true);
  await isOn(found.all, service(false));
  await isOn(found.shared, late);
  first!();
  first!();
  await sleep(100);
  await isOn(found.shared);
  second!();
  for (const pid of [process.pid, early, late]) await isOn(found.all, pid);
});
