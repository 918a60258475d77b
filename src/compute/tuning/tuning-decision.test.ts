import assert from 'node:assert/strict';
import { test } from 'node:test';
import { memoryBytesOf, parseBuffers } from '../../api/settings/shared-buffers.ts';
import { WORKER_PROCESSES_MAX } from '../process/settings.ts';
import {
  type Demand,
  expectedDataBytes,
  grantedBuffers,
  type Host,
  maintenanceBytesOf,
  type Occupancy,
  walBytesOf,
  walWriterDelayOf,
  wantedBuffers,
  workersOf,
} from './tuning-decision.ts';

const MB = 1024 ** 2;
const GB = 1024 * MB;
const HOST: Host = {
  totalBytes: 24 * GB,
  limitBytes: 20 * GB,
  cpuCount: 4,
  segmentBytes: 12 * GB,
  diskBytes: 900 * GB,
};
const EMPTY: Occupancy = { productionExtraBytes: 0, otherExtraBytes: 0, roomBytes: 20 * GB };
const MAIN: Demand = { size: undefined, isProduction: true, chosenBytes: undefined, dataBytes: 100 * GB };
const BRANCH: Demand = { ...MAIN, isProduction: false };
const sized = (leastCu: number, greatestCu = 64): Demand => ({ ...MAIN, size: { leastCu, greatestCu } });

test("shared buffers follow the user's value, else the minimum size, else the data", () => {
  const megabytes = (...demands: Demand[]): number[] => demands.map((demand) => wantedBuffers(demand) / MB);
  assert.deepEqual(megabytes(sized(0.25), sized(1), sized(8)), [128, 896, 8064]);
  const withData = (demand: Demand) => [0, 128 * MB, 2 * GB, 100 * GB].map((dataBytes) => ({ ...demand, dataBytes }));
  assert.deepEqual(megabytes(...withData(MAIN)), [128, 128, 2560, 8192]);
  assert.deepEqual(megabytes(...withData(BRANCH)), [128, 128, 512, 512]);
  assert.deepEqual(megabytes({ ...MAIN, chosenBytes: 16 * MB }, { ...sized(0.25), chosenBytes: GB }), [16, 512]);
});

test('any number of branches stay within their part of the budget, and take nothing from production', () => {
  for (const [demand, shareMax] of [
    [BRANCH, 0.1],
    [{ ...sized(16), isProduction: false }, 0.1],
    [{ ...BRANCH, chosenBytes: 4 * GB }, 0.5],
  ] as const) {
    let otherExtraBytes = 0;
    for (let count = 0; count < 200; count++) {
      const bytes = grantedBuffers(demand, HOST, { ...EMPTY, otherExtraBytes });
      assert(bytes >= 128 * MB);
      otherExtraBytes += bytes - 128 * MB;
    }
    assert(otherExtraBytes > 0 && otherExtraBytes <= HOST.limitBytes * shareMax, String(otherExtraBytes));
    assert.equal(grantedBuffers(MAIN, HOST, { ...EMPTY, otherExtraBytes }), 5568 * MB);
  }
});

test('a compute gets only the base amount of buffers when the budget or the memory is used up', () => {
  for (const demand of [MAIN, BRANCH, sized(64)])
    assert.equal(grantedBuffers(demand, HOST, { ...EMPTY, productionExtraBytes: 9 * GB }), 128 * MB);
  assert.equal(grantedBuffers({ ...MAIN, chosenBytes: GB }, HOST, { ...EMPTY, roomBytes: -GB }), 128 * MB);
});

test('the WAL size follows the buffers within the disk space, and maintenance memory fits into /dev/shm', () => {
  assert.deepEqual([walBytesOf(128 * MB, HOST), walBytesOf(2 * GB, HOST)], [GB, 8 * GB]);
  assert.equal(walBytesOf(4 * GB, { ...HOST, diskBytes: 16 * GB }), 2 * GB);
  const megabytes = [MAIN, BRANCH, sized(0.25), sized(1)].map((demand) => maintenanceBytesOf(demand, HOST) / MB);
  assert.deepEqual(megabytes, [1024, 256, 64, 256]);
  assert.equal(maintenanceBytesOf(MAIN, { ...HOST, segmentBytes: 64 * MB }), 64 * MB);
});

test('a burst of WAL adds at most half to the data that growing buffers expect', () => {
  assert.deepEqual(
    [0, 10 * MB, 10 * GB].map((walBytes) => expectedDataBytes(60 * MB, walBytes) / MB),
    [60, 70, 90],
  );
});

test('the WAL writer runs more often only if the buffers have outgrown the WAL buffers of the start', () => {
  const delays = [128, 256, 512].map((megabytes) => walWriterDelayOf(megabytes * MB, GB));
  assert.deepEqual([walWriterDelayOf(128 * MB, 128 * MB), ...delays], [undefined, 50, 100, undefined]);
});

test('workers follow the CPUs, and no primary gets more of them than every replica has', () => {
  const large = { ...HOST, cpuCount: 256 };
  assert.deepEqual(workersOf(MAIN, large), { all: WORKER_PROCESSES_MAX, parallel: 32, each: 8 });
  assert.deepEqual(workersOf(sized(1, 12), large), { all: 20, parallel: 12, each: 6 });
  for (const workers of [workersOf(BRANCH, large), workersOf(sized(64), HOST)])
    assert.deepEqual(workers, { all: 8, parallel: 8, each: 2 });
});

test('buffers that a lowered size cannot hold raise its memory limit', () => {
  assert.deepEqual([memoryBytesOf(0.25, 512 * MB), memoryBytesOf(0.25, 2 * GB)], [GB, 2.5 * GB]);
});

test('shared_buffers is parsed with the units of Postgres', () => {
  assert.deepEqual(['1.5GB', '512 MB', '16384'].map(parseBuffers), [1.5 * GB, 512 * MB, 128 * MB]);
  for (const text of ['1gb', '-1GB', '25%', '040000', '']) assert.equal(parseBuffers(text), undefined, text);
});
