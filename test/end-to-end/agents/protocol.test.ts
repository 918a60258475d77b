/** The MCP server follows the protocol on both transports, and in the protocol versions of 2025 and 2026. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import { slow, slowIf } from '../../extent.ts';
import { isAlive, waitUntil } from '../../harness/platform.ts';
import { cli, send } from '../platform/deployment.ts';
import { Agent, createKey, startTeam, type Team } from './agent.ts';

const CONFORMANCE = join(import.meta.dirname, '../../node_modules/@modelcontextprotocol/conformance/dist/index.js');
/**
 * The scenarios of the MCP conformance suite to run. The others need the suite's own example tools, or capabilities
 * that Strata's server does not declare.
 */
const SCENARIOS = [
  'dns-rebinding-protection',
  'server-initialize',
  'ping',
  'tools-list',
  'server-sse-multiple-streams',
];
const SLEEP = { branchId: 'work', sql: 'SELECT pg_sleep(600)', timeoutSeconds: 600 };

let team: Team;
let workUri: string;
before(async () => {
  team = await startTeam('CREATE TABLE t (id int)');
  await using agent = await Agent.over('http', team);
  await agent.call('create_branch', { branchName: 'work' });
  workUri = (await agent.call<{ uri: string }>('get_connection_string', { branchId: 'work' })).uri;
});
after(() => team.deployment.destroy());

function untilSleeping(count: number, uri = workUri): Promise<void> {
  const sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
  return waitUntil(async () => (await team.deployment.psql(sql, uri)) === String(count), `${count} statements sleep`);
}

function post(headers: Record<string, string>, body = '{"jsonrpc":"2.0","id":1,"method":"ping"}'): Promise<Response> {
  const common = { 'content-type': 'application/json', accept: 'application/json, text/event-stream' };
  return fetch(`${team.deployment.origin}/mcp`, { method: 'POST', headers: { ...common, ...headers }, body });
}

test('the scenarios of the official MCP conformance suite pass', slow(), async () => {
  // The conformance suite cannot send an API key, so a relay adds one.
  await using relay = createServer((incoming, response) => {
    const headers = { ...incoming.headers, authorization: `Bearer ${team.key}` };
    const onward = request(`${team.deployment.origin}/mcp`, { method: incoming.method!, headers }, (answer) =>
      answer.pipe(response.writeHead(answer.statusCode!, answer.headers)),
    );
    incoming.pipe(onward.on('error', () => response.destroy()));
  }).listen(0, '127.0.0.1');
  await once(relay, 'listening');
  const url = `http://127.0.0.1:${(relay.address() as AddressInfo).port}/mcp`;
  for (const scenario of SCENARIOS) {
    const args = [CONFORMANCE, 'server', '--url', url, '--scenario', scenario];
    const { stdout } = await promisify(execFile)(process.execPath, args);
    assert.match(stdout, /Passed: ([1-9]\d*)\/\1, 0 failed, 0 warnings/, stdout);
  }
});

for (const transport of ['stdio', 'http'] as const) {
  for (const era of ['legacy', 'modern'] as const) {
    const options = slowIf((transport === 'stdio') === (era === 'modern'));
    test(`over ${transport}, a ${era} client lists the tools, and cancels a statement`, options, async () => {
      await using agent = await Agent.over(transport, team, era);
      assert.equal(agent.client.getProtocolEra(), era);
      assert.match(agent.client.getInstructions()!, /create_branch/);
      const { tools } = await agent.client.listTools();
      assert.ok(tools.every(({ annotations }) => typeof annotations?.readOnlyHint === 'boolean'));
      assert.deepEqual(
        tools.flatMap(({ name, annotations }) => (annotations!.destructiveHint ? name : [])),
        [
          'delete_branch',
          'reset_from_parent',
          'rollback_to_checkpoint',
          'run_sql',
          'run_sql_transaction',
          'revert_commit',
        ],
      );
      const cancel = new AbortController();
      const sleeping = agent.try('run_sql', SLEEP, cancel.signal);
      await untilSleeping(1);
      cancel.abort();
      await assert.rejects(sleeping);
      await untilSleeping(0);
      assert.deepEqual(await agent.rows('work', 'SELECT 1'), [['1']]);
    });
  }
}

test('cancelling an MCP call does not affect another client with the same key and request ID', async () => {
  await using first = await Agent.over('http', team);
  await using second = await Agent.over('http', team);
  const cancel = new AbortController();
  const cancelled = assert.rejects(first.try('run_sql', SLEEP, cancel.signal));
  const spared = second.try('run_sql', SLEEP);
  await untilSleeping(2);
  cancel.abort();
  await cancelled;
  await untilSleeping(1);
  await team.deployment.psql(
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
    workUri,
  );
  const { data, message } = await spared;
  assert.equal(data.error?.code, '57P01');
  assert.match(message, /check what was committed/);
});

test('a running SQL statement ends when the MCP server is killed', async () => {
  await using agent = await Agent.over('stdio', team);
  const lost = assert.rejects(agent.try('run_sql', SLEEP));
  await untilSleeping(1);
  process.kill(agent.pid!, 'SIGKILL');
  await lost;
  await untilSleeping(0);
});

test('when its client disconnects, the MCP server deletes its temporary branch and exits', async () => {
  await using watcher = await Agent.over('http', team);
  const agent = await Agent.over('stdio', team);
  const lost = assert.rejects(agent.try('run_sql', { ...SLEEP, branchId: 'staging' }));
  await waitUntil(async () => (await watcher.branchNames()).length === 3, 'the temporary branch exists');
  process.kill(agent.pid!, 'SIGTERM');
  await lost;
  await waitUntil(() => !isAlive(agent.pid!), 'the server has exited');
  assert.deepEqual(await watcher.branchNames(), ['staging', 'work']);
});

/** A revocation also stops the key's branches, so Postgres can end a statement before the MCP server does. */
const ENDED = /^(UNAUTHORIZED|57P01)$/;

test('concurrent MCP calls per API key are limited, and end when the key is revoked', async () => {
  const { id, key } = await createKey(team.deployment, 'staging');
  await using agent = await Agent.overHttp(team.deployment.origin, key);
  await agent.call('create_branch', { branchName: 'revoked' });
  const { uri } = await agent.call<{ uri: string }>('get_connection_string', { branchId: 'revoked' });
  const calls = Array.from({ length: 16 }, () => agent.try('run_sql', { ...SLEEP, branchId: 'revoked' }));
  await untilSleeping(16, uri);
  assert.equal((await agent.try('list_projects')).data.error?.code, 'TOO_MANY_REQUESTS');
  assert.equal((await team.deployment.api('DELETE', `/api_keys/${id}`)).status, 200);
  for (const { data } of await Promise.all(calls)) assert.match(String(data.error?.code), ENDED);
  await untilSleeping(0, (await cli(team.deployment, 'connection-string', 'revoked')).trim());
});

test('over stdio, a running statement is cancelled when the key is revoked', async () => {
  const { id, key } = await createKey(team.deployment, 'staging');
  await using agent = await Agent.over('stdio', { ...team, key });
  await agent.call('create_branch', { branchName: 'piped' });
  const { uri } = await agent.call<{ uri: string }>('get_connection_string', { branchId: 'piped' });
  const call = agent.try('run_sql', { ...SLEEP, branchId: 'piped' });
  await untilSleeping(1, uri);
  assert.equal((await team.deployment.api('DELETE', `/api_keys/${id}`)).status, 200);
  assert.match(String((await call).data.error?.code), ENDED);
  await untilSleeping(0, (await cli(team.deployment, 'connection-string', 'piped')).trim());
});

test('MCP over HTTP requires an API key, and rejects cross-site requests', async () => {
  const authorization = `Bearer ${team.key}`;
  const statuses = await Promise.all([
    post({}),
    post({ authorization: 'Bearer wrong' }),
    post({ authorization, origin: 'https://example.com' }),
    post({ authorization, origin: 'null' }),
    post({ authorization }, '{"jsonrpc":'),
    post({ authorization }, ''),
    post({ authorization, origin: 'http://localhost:6274' }),
    fetch(`${team.deployment.origin}/mcp`, { headers: { authorization } }),
    fetch(`${team.deployment.origin}/mcp`, { method: 'HEAD', headers: { authorization } }),
  ]);
  assert.deepEqual(
    statuses.map(({ status }) => status),
    [401, 401, 403, 403, 400, 400, 200, 405, 404],
  );
});

test('an MCP request that would stall the control plane is rejected over HTTP', async () => {
  const answer = async (body: object) => {
    const response = await post({ authorization: `Bearer ${team.key}` }, JSON.stringify(body));
    return `${response.status} ${await response.text()}`;
  };
  const batch = (length: number) => Array.from({ length }, (_, id) => ({ jsonrpc: '2.0', id, method: 'tools/list' }));
  assert.match(await answer(batch(8)), /^200 /);
  assert.match(await answer(batch(9)), /^400 .*more than 8 messages/);
  const params = { name: 'run_sql_transaction', arguments: { sqlStatements: Array.from({ length: 5000 }, () => 0) } };
  assert.match(await answer({ jsonrpc: '2.0', id: 1, method: 'tools/call', params }), /^400 .*5000 JSON values/);
});

test('MCP calls over HTTP are audited, and checked against the IP allowlist', async () => {
  const { deployment } = team;
  await using agent = await Agent.over('http', team);
  const { projects } = await agent.call<{ projects: { id: string }[] }>('list_projects');
  const allow = (ips: string[]) =>
    send(deployment, deployment.apiKey, 'PATCH', `/projects/${projects[0]!.id}`, {
      project: { settings: { allowed_ips: { ips } } },
    });
  await allow(['203.0.113.5']);
  const { data } = await agent.try('run_sql', { branchId: 'work', sql: 'SELECT 1' });
  await allow([]);
  assert.equal(data.error?.code, 'FORBIDDEN');
  assert.match(data.error.message!, /allowed_ips/);
  assert.match(await cli(deployment, 'audit', '--kind', 'change'), /agent.*branches/);
});
