/** Repeats the tests of access rules, sign-on, rehearsals, nginx and agents in a cluster (platform/deployment.ts). */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';

const options = slow(noMinio || (hasNamespaces && 'the browser reaches the cluster only on loopback addresses'));

const FILES = [
  ...['platform/rights', 'platform/team', 'platform/console-sso', 'merge/requests-approval'],
  ...['branches/restricted-passwords', 'branches/rehearse', 'branches/rehearse-locks', 'merge/scripts-approval'],
  ...['connect/reverse-proxy', 'agents/task', 'agents/quotas'],
];

for (const name of FILES) {
  test(`the tests of ${name}.test.ts also pass in a cluster`, options, async () => {
    const { NODE_TEST_CONTEXT: _, ...environment } = process.env;
    const tests = spawn(process.execPath, ['--test', `test/end-to-end/${name}.test.ts`], {
      env: { ...environment, STRATA_TEST_ON_CLUSTER: '1' },
      stdio: ['ignore', 'pipe', 'inherit'],
    });
    const [output, [exitCode]] = await Promise.all([text(tests.stdout), once(tests, 'exit')]);
    assert.equal(exitCode, 0, output);
  });
}
