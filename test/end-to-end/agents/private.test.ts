/** `strata mcp` without a running platform. */
import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { PLATFORM_FILE_NAME, type PlatformFile } from '../../../src/api/control.ts';
import { isAlive, waitUntil } from '../../harness/platform.ts';
import { Agent } from './agent.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-mcp-'));
chmodSync(directory, 0o711);
after(() => rmSync(directory, { recursive: true, force: true }));

function platformPid(): number {
  const agents = join(directory, 'strata/agents');
  const path = join(agents, readdirSync(agents)[0]!, PLATFORM_FILE_NAME);
  return (JSON.parse(readFileSync(path, 'utf8')) as PlatformFile).pid;
}

test('without a platform, the MCP server starts, and a tool call says what to do', async () => {
  await using agent = await Agent.overStdio({ STRATA_DATA_DIR: join(directory, 'none') });
  assert.match((await agent.try('list_projects')).message, /strata mcp --private/);
});

test('a private platform starts for MCP clients, stops after the last one, and keeps its data', async () => {
  const start = () => Agent.overStdio({ XDG_STATE_HOME: directory }, { args: ['--private'] });
  await using first = await start();
  await first.rows(undefined, "CREATE TABLE notes AS SELECT 'kept' AS note");
  await first.call('create_branch', { branchName: 'try' });
  let pid = platformPid();
  await using second = await start();
  assert.deepEqual(await second.rows('try', 'TABLE notes'), [['kept']]);
  await first.client.close();
  process.kill(second.pid!, 'SIGKILL');
  await waitUntil(() => !isAlive(pid), 'the platform has stopped');

  await using third = await start();
  assert.deepEqual(await third.rows('try', 'TABLE notes'), [['kept']]);
  pid = platformPid();
  await third.client.close();
  await waitUntil(() => !isAlive(pid), 'the platform has stopped again');
});
