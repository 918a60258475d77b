/** Checks that a request ID appears in the logs of every process that handles the request, and in the response. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

suite("a request's ID appears in its response and in the logs", () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ env: { STRATA_LOG_LEVEL: 'debug' } });
    const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
    await platform.cli(['endpoints', 'suspend', endpoint!.id]);
  });
  after(() => platform.destroy());

  /** Returns the log messages with this request ID, by log file. */
  function told(requestId: string): Record<string, string[]> {
    const directory = join(platform.dataDir, 'logs');
    const found = readdirSync(directory).map((name) => {
      const lines = readFileSync(join(directory, name), 'utf8').split('\n');
      const ours = lines.filter((line) => line.includes(`"requestId":"${requestId}"`));
      return [name, ours.map((line) => (JSON.parse(line) as { msg: string }).msg)] as const;
    });
    return Object.fromEntries(found.filter(([, messages]) => messages.length > 0));
  }

  test("the ID of an HTTP query that wakes an endpoint appears in every process's log", async () => {
    const requestId = 'checkout-4711';
    const answer = await fetch(`http://127.0.0.1:${platform.httpPort}/sql`, {
      method: 'POST',
      headers: { 'neon-connection-string': platform.connectionString, 'x-request-id': requestId },
      body: JSON.stringify({ query: 'SELECT 1', params: [] }),
    });
    assert.equal(answer.status, 200, await answer.text());
    assert.equal(answer.headers.get('x-request-id'), requestId);
    await waitUntil(() => Object.keys(told(requestId)).length >= 3, 'all three processes have told of it');
    const logs = told(requestId);
    assert(logs['proxy.log']?.includes('client waited for its endpoint'), JSON.stringify(logs));
    assert(logs['platform.log']?.includes('compute is up'), JSON.stringify(logs));
    assert(logs['pageserver.log'] !== undefined, JSON.stringify(logs));
  });

  test("the API generates a request ID if the client's is missing or unsafe to log", async () => {
    for (const given of ['with space', 'x'.repeat(129), undefined]) {
      const headers = {
        authorization: `Bearer ${platform.apiKey}`,
        ...(given === undefined ? {} : { 'x-request-id': given }),
      };
      const answer = await fetch(`http://127.0.0.1:${platform.httpPort}/api/v2/projects`, { headers });
      assert.match(answer.headers.get('x-request-id') ?? '', /^[0-9a-f-]{36}$/);
    }
  });
});
