/** Compares a branch in which mistakes were reverted with a twin that never ran them. */
import { after, before, test } from 'node:test';
import { rounds, slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { CREATIONS, lastCommitOf, LOSSES, ROW_MISTAKES, runRound, SCHEMA } from './mistakes.ts';

let platform: TestPlatform;
before(async () => void (platform = await TestPlatform.start()));
after(() => platform?.destroy());

test('reverting a commit on which nothing depends equals a twin that never ran it', slow(), async () => {
  await platform.psql(SCHEMA);
  await platform.cli(['branches', 'create', 'twin']);
  const twin = (await platform.cli(['connection-string', 'twin'])).stdout.trim();
  for (let number = 0; number < rounds(0, 30); number++) {
    await runRound({
      ...{
        number,
        mayPrepare: true,
        mistakes: [...ROW_MISTAKES, ...(number % 4 === 0 ? [] : [...LOSSES, ...CREATIONS])],
      },
      ...{ connect: () => platform.connect(), connectTwin: () => platform.connect(twin) },
      revert: async () => void (await platform.cli(['revert', await lastCommitOf(platform, 'mistakes')])),
    });
  }
});
