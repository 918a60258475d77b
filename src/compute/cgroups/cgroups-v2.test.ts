import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { findContainerV2 } from './cgroups-v2.ts';

const GB = 2 ** 30;

test("in a container, memory use above the compute's size counts as waiting for memory", async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-cgroup-'));
  context.after(() => rmSync(directory, { recursive: true }));
  context.mock.timers.enable({ apis: ['Date'] });
  writeFileSync(join(directory, 'memory.pressure'), 'some avg10=0.00 avg60=0.00 avg300=0.00 total=2000000\n');
  const container = await findContainerV2(directory);
  const waitAfterUsing = async (statistics: string): Promise<number> => {
    writeFileSync(join(directory, 'memory.stat'), statistics);
    context.mock.timers.tick(5000);
    return (await container.usage('ep')).memoryWaitSeconds;
  };
  await container.limit('ep', 0.25, 4, GB);
  assert.equal(await waitAfterUsing('anon 0\n'), 2);
  assert.equal(await waitAfterUsing(`anon ${GB / 2}\nactive_file ${GB}\n`), 2);
  assert.equal(await waitAfterUsing(`anon ${GB / 2}\nshmem ${GB}\n`), 7);
  assert.equal(await waitAfterUsing(`anon ${2 * GB}\n`), 12);
  await container.limit('ep', 1, 4, 4 * GB);
  assert.equal(await waitAfterUsing(`anon ${2 * GB}\n`), await waitAfterUsing(`anon ${2 * GB}\n`));
});
