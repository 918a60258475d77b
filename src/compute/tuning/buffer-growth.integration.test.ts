/** Tests when the buffers of a quiet compute grow. The growth itself is tested in shim/ and end to end. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import type { ComputeSpec } from '../../api/control.ts';
import type { DataSize } from '../../api/pageserver.ts';
import { createLog } from '../../base/log.ts';
import { Tuning } from './tuning.ts';

Object.assign(process.env, { STRATA_TEST_DATA_MEASURE_MS: '700', STRATA_TEST_GROWTH_RETRY_MS: '50' });
const { keepGrowingBuffers } = await import('./buffer-growth.ts');

const MB = 1024 ** 2;
const PLENTY = 64 * 1024 * MB;
const HOST = {
  overcommits: true,
  describe: () => ({ totalBytes: PLENTY, limitBytes: PLENTY, cpuCount: 2, segmentBytes: PLENTY, diskBytes: PLENTY }),
  occupancy: () => ({ productionExtraBytes: 0, otherExtraBytes: 0, roomBytes: PLENTY }),
};

function startedAsProduction() {
  const tuning = new Tuning({ isTuned: true } as ComputeSpec, HOST, false);
  tuning.begin(0);
  return tuning;
}

/** Resolves to the buffers after their first growth. No commit follows `lsn`, at which the data has 400 MB. */
async function grownBytes(tuning: Tuning, startSize: DataSize, lsn: number, onIdle = () => {}) {
  const grown = new AbortController();
  const alive = setInterval(() => {}, 1000);
  const options = {
    ...{
      tuning,
      startSize,
      sessions: { visit: async () => undefined as never },
      log: createLog({ name: 't', level: 'silent' }),
    },
    commitLsn: () => lsn,
    committedBeyond: async (_: number, signal: AbortSignal) => (onIdle(), void (await once(signal, 'abort'))),
    measure: async () => ({ bytes: 400 * MB, lsn }),
    reloadSettings: () => grown.abort(),
  };
  await keepGrowingBuffers(options, grown.signal);
  clearInterval(alive);
  return tuning.buffersBytes;
}

test('buffers follow data that has arrived with little WAL', { timeout: 30_000 }, async () => {
  assert.equal(await grownBytes(startedAsProduction(), { bytes: 8 * MB, lsn: 1000 }, 1200), 512 * MB);
});

test('buffers grow without a commit when a branch is production again', { timeout: 30_000 }, async () => {
  const tuning = startedAsProduction();
  tuning.isProduction = false;
  const protect = () => void (tuning.isProduction = true);
  assert.equal(await grownBytes(tuning, { bytes: 400 * MB, lsn: 1000 }, 1000, protect), 512 * MB);
});
