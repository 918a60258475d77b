/** Tests `strata doctor` on a real platform whose metadata and storage disagree. */
import assert from 'node:assert/strict';
import { copyFileSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { PlatformFile } from '../../../src/api/control.ts';
import { SafekeeperClient } from '../../../src/api/safekeeper.ts';
import { signToken } from '../../../src/base/trust/identity.test-data.ts';
import { TestPlatform } from '../../harness/platform.ts';

test('doctor distinguishes unknown branches, lost branches, and corrupt or missing WAL', async (context) => {
  const platform = await TestPlatform.start();
  context.after(() => platform.destroy());
  const doctor = async (): Promise<{ about: string; problem: string }[]> => {
    const { stdout } = await platform.cli(['doctor', '--output', 'json']).catch((error: { stdout: string }) => error);
    return (JSON.parse(stdout) as { findings: { about: string; problem: string }[] }).findings;
  };
  await platform.psql('CREATE TABLE notes ()');
  await platform.cli(['branches', 'create', '--name', 'lost']);
  assert.deepEqual(await doctor(), []);

  await platform.stop();
  const state = join(platform.dataDir, 'state.db');
  copyFileSync(state, `${state}.older`);
  await platform.start();
  await platform.cli(['branches', 'create', '--name', 'newest']);
  const branches = await platform.cliJson<{ name: string; timeline_id: string }[]>(['branches', 'list']);
  const timelineOf = (wanted: string): string => branches.find(({ name }) => name === wanted)!.timeline_id;

  await platform.stop();
  copyFileSync(`${state}.older`, state);
  for (const place of ['pageserver', 'object-store']) {
    const directory = join(platform.dataDir, place);
    const files = readdirSync(directory, { recursive: true, encoding: 'utf8' });
    for (const file of files.filter((each) => each.includes(timelineOf('lost')))) {
      rmSync(join(directory, file), { recursive: true, force: true });
    }
  }
  const logs = join(platform.dataDir, 'safekeeper-1');
  const files = readdirSync(logs, { recursive: true, encoding: 'utf8' });
  const control = files.find((each) => each.endsWith(`${timelineOf('main')}/control`))!;
  const bytes = readFileSync(join(logs, control));
  writeFileSync(join(logs, control), bytes.toReversed());
  await platform.start();
  const assertFound = async (...expected: readonly RegExp[]): Promise<void> => {
    const found = (await doctor()).map(({ about, problem }) => `${about}: ${problem}`).toSorted();
    assert.equal(found.length, expected.length, found.join('\n'));
    for (const [index, pattern] of expected.entries()) assert.match(found[index]!, pattern);
  };
  const lost = /^branch lost of project first: its timeline is missing from storage$/;
  const damaged = /^branch main of project first: its WAL is corrupt on safekeeper 1: /;
  const unknown = new RegExp(`^timeline ${timelineOf('newest')}: `);
  await assertFound(lost, damaged, unknown);

  const { pid } = platform.descendants().find(({ command }) => command.endsWith('pageserver'))!;
  process.kill(pid, 'SIGSTOP');
  await assertFound(damaged, /^pageserver: not responding/).finally(() => process.kill(pid, 'SIGCONT'));

  const file = JSON.parse(readFileSync(join(platform.dataDir, 'platform.json'), 'utf8')) as PlatformFile;
  const token = await signToken(platform.platformSecret, { scope: 'control' });
  const safekeeper = new SafekeeperClient({ address: file.safekeepers[0]!, token });
  await safekeeper.deleteTimeline(control.split('/')[0]!, timelineOf('main')).finally(() => safekeeper.close());
  await assertFound(lost, /^branch main of project first: its WAL is missing on safekeeper 1$/, unknown);
});
