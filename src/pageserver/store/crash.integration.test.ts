/**
 * Kills a process that writes timelines (kill -9) at each named crash point, and before randomly chosen disk writes.
 * The pageserver's local storage must recover to a consistent state at the end of some WAL record, at or after the last
 * acknowledged flush. No stray files may remain.
 */

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { rounds, scaled } from '../../../test/extent.ts';
import { checkStore, newModel } from '../../../test/pageserver/check-store.ts';
import { RECORD_BYTES, START_LSN } from '../../../test/pageserver/crash-writer.ts';
import { FaultyDisk } from '../../../test/pageserver/faulty-disk.ts';
import { runUntilKilled } from '../../../test/pageserver/run-until-killed.ts';
import { LOCAL_STEPS } from '../step.ts';
import type { Step } from '../step.ts';

const WRITER = join(import.meta.dirname, '../../../test/pageserver/crash-writer.ts');
const seed = Number(process.env['STRATA_TEST_SEED'] ?? Date.now() % 1_000_000);
const randomRounds = rounds(2, 6);
const REACH_MS = 60_000;
/** The crash points that are reached only once, during the initial import. */
const ONCE: readonly Step[] = ['import folder made', 'imported layers written'];
/** The approximate number of disk writes in one cycle of flushes, compactions, a branch and its deletion. */
const CHANGES = 400;

describe(`a pageserver's local storage loses no flushed data in a crash (seed ${seed})`, scaled(), () => {
  const model = newModel();
  let scratch: string;
  let directory: string;
  let disk: FaultyDisk | undefined;

  before(() => {
    scratch = mkdtempSync(join(tmpdir(), 'strata-crash-'));
    directory = join(scratch, 'store');
    mkdirSync(directory);
    disk = FaultyDisk.make(directory, scratch);
  });
  after(() => rmSync(scratch, { recursive: true, force: true }));

  async function check(lines: readonly string[], what: string): Promise<void> {
    await checkStore(directory, { seed, confirmedLsn: Number(lines.at(-1) ?? START_LSN), model, what });
  }

  for (const [number, step] of LOCAL_STEPS.entries()) {
    const count = ONCE.includes(step) ? 1 : 1 + ((seed + number) % 3);
    test(`a crash at "${step}", occurrence ${count}, loses no data`, { timeout: 2 * REACH_MS }, async () => {
      const { lines, wasItself } = await runUntilKilled(WRITER, [directory, seed, step, count], REACH_MS);
      assert(wasItself, `it never came to "${step}"`);
      await check(lines, step);
    });
  }

  for (let round = 0; round < randomRounds; round++) {
    const changes = (seed * 31 + round * 173) % CHANGES;
    test(`a crash before disk write ${changes + 1} loses no data`, { timeout: 2 * REACH_MS }, async (context) => {
      if (disk === undefined) return context.skip('there is no C compiler');
      disk.killAfter(changes);
      const { lines, wasItself } = await runUntilKilled(WRITER, [directory, seed, ''], REACH_MS, disk.environment);
      assert(wasItself);
      await check(lines, `${changes} changes`);
    });
  }

  test('crash tests wrote over 400 WAL records', () => assert(model.lastRecordLsn > START_LSN + 400 * RECORD_BYTES));
});
