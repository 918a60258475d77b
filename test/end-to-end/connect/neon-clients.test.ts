/** Runs Neon's published clients, unmodified, against Strata. Each client has its own project. */
import { after, before, describe } from 'node:test';
import { testApiClient } from '../neon-clients/api-client.ts';
import { testOlderNeonctl } from '../neon-clients/neonctl.ts';
import { testSdk } from '../neon-clients/sdk.ts';
import { testToolkit } from '../neon-clients/toolkit.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

describe("Neon's CLI and client libraries work with Strata", { concurrency: 2 }, () => {
  let platform: TestPlatform;
  before(async () => {
    platform = await TestPlatform.start();
  });
  after(() => platform?.destroy());

  testOlderNeonctl(2, () => platform, slow());
  testApiClient(() => platform);
  testSdk(() => platform);
  testToolkit(() => platform);
});
