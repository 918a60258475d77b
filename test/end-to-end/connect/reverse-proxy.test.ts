/** Runs deploy/nginx.conf in a real nginx. Clients on other machines are simulated with other loopback addresses. */
import assert from 'node:assert/strict';
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { request, type RequestOptions } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { WebSocket } from 'ws';
import { freePort } from '../../../src/base/net/free-port.ts';
import { openClientAuthority } from '../../../src/orchestration/host/client-authority.ts';
import { encodeStartupPacket } from '../../../src/postgres/wire.ts';
import { NGINX, noNginx, noPsql } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { waitUntil } from '../../harness/platform.ts';
import { REPOSITORY } from '../../harness/shell-blocks.ts';
import { cli, type Deployment, startDeployment } from '../platform/deployment.ts';

const exec = promisify(execFile);
const [ALLOWED, STRANGER] = ['127.0.0.2', '127.0.0.3'];
const onCluster = process.env['STRATA_TEST_ON_CLUSTER'] !== undefined && "a cluster's API port serves no SQL";

describe('Strata behind nginx', { skip: noNginx || noPsql }, () => {
  let directory: string;
  let deployment: Deployment;
  let nginx: ChildProcess | undefined;
  let port: number;
  /** The port of a second server, which has only `proxy_pass`. */
  let barePort: number;
  let ca: string;
  let project: string;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-nginx-'));
    deployment = await startDeployment();
    port = await freePort();
    await deployment.restart({ STRATA_TRUSTED_PROXIES: '127.0.0.1', STRATA_PUBLIC_URL: `https://localhost:${port}` });
    do barePort = await freePort();
    while (barePort === port);
    const authority = await openClientAuthority(join(directory, 'ca'));
    const { cert, key } = await authority.issue(['db.example.com', 'localhost']);
    ca = authority.cert;
    writeFileSync(join(directory, 'fullchain.pem'), cert);
    writeFileSync(join(directory, 'key.pem'), key);
    const site = readFileSync(join(REPOSITORY, 'deploy/nginx.conf'), 'utf8')
      .replace('listen 443', `listen 127.0.0.1:${port}`)
      .replaceAll('/etc/ssl/strata', directory)
      .replace('http://127.0.0.1:55480', deployment.origin);
    const bare = `server { listen 127.0.0.1:${barePort}; location / { proxy_pass ${deployment.origin}; } }`;
    const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${name};`);
    const main = 'daemon off; master_process off; pid nginx.pid; events {}';
    writeFileSync(join(directory, 'nginx.conf'), `${main} http { access_log off; ${paths.join(' ')}\n${site}${bare}}`);
    nginx = spawn(NGINX, ['-p', directory, '-c', 'nginx.conf', '-e', 'stderr'], { stdio: 'inherit' });
    await waitUntil(async () => (await call(ALLOWED, '/health').catch(() => {}))?.status === 200, 'nginx is ready');
    project = `/projects/${JSON.parse(await cli(deployment, 'projects', 'list', '-o', 'json'))[0].id}`;
  });
  after(async () => {
    if (nginx?.kill()) await once(nginx, 'exit');
    await deployment?.destroy();
    rmSync(directory, { recursive: true });
  });

  function from(localAddress: string, headers: object = {}): RequestOptions {
    const own = { host: 'db.example.com', authorization: `Bearer ${deployment.apiKey}` };
    return { localAddress, ca, servername: 'db.example.com', agent: false, headers: { ...own, ...headers } };
  }

  async function open(address: string, path: string, body?: object, headers: object = {}): Promise<IncomingMessage> {
    const options = from(address, { 'content-type': 'application/json', ...headers });
    const sent = request(`https://127.0.0.1:${port}${path}`, { ...options, method: body ? 'POST' : 'GET' });
    return (await once(sent.end(body && JSON.stringify(body)), 'response'))[0];
  }

  async function call(...args: Parameters<typeof open>) {
    const response = await open(...args);
    return { status: response.statusCode, text: await text(response) };
  }

  async function postSql(to: number, headers: object = {}): Promise<string> {
    const response = await fetch(`http://127.0.0.1:${to}/sql`, {
      method: 'POST',
      headers: { 'neon-connection-string': deployment.connectionString, ...headers },
      body: JSON.stringify({ query: "SELECT 'admit' || 'ted'", params: [] }),
    });
    return response.text();
  }

  /** Each function resolves to all that the client receives for one way to run SQL. */
  const ways: Record<string, (address: string, headers?: object) => Promise<string>> = {
    async '/sql'(address, headers) {
      const target = { 'neon-connection-string': deployment.connectionString, ...headers };
      return (await call(address, '/sql', { query: "SELECT 'admit' || 'ted'", params: [] }, target)).text;
    },
    async '/v2'(address, headers) {
      const { host, username, password } = new URL(deployment.connectionString);
      const socket = new WebSocket(`wss://127.0.0.1:${port}/v2?address=${host}`, from(address, headers));
      await once(socket, 'open');
      const parameters = { user: username, database: 'stratadb', application_name: 'admitted' };
      const secret = Buffer.from(`p\0\0\0\0${password}\0`);
      secret.writeInt32BE(secret.length - 1, 1);
      socket.send(Buffer.concat([encodeStartupPacket(new Map(Object.entries(parameters))), secret]));
      let received = '';
      socket.on('message', (data: Buffer) => (received += data.toString()).includes('admitted') && socket.close());
      await once(socket, 'close');
      return received;
    },
    async '/mcp'(address, headers) {
      const params = { name: 'run_sql', arguments: { sql: "SELECT 'admit' || 'ted'" } };
      const browser = { accept: 'application/json, text/event-stream', origin: 'https://db.example.com', ...headers };
      return (await call(address, '/mcp', { jsonrpc: '2.0', id: 1, method: 'tools/call', params }, browser)).text;
    },
  };

  test("the audit log and a login's approval show the client's address", async () => {
    const forged = { 'x-forwarded-for': '203.0.113.5' };
    const created = await call(STRANGER, `/api/v2${project}/branches`, { branch: { name: 'audited' } }, forged);
    assert.equal(created.status, 201, created.text);
    const { text: log } = await call(ALLOWED, '/api/v2/audit_log?kind=change&limit=1');
    assert.match(log, /"127\.0\.0\.3"/);
    const { user_code: code } = JSON.parse((await call(STRANGER, '/console/login', { host: 'laptop' })).text);
    assert.equal(JSON.parse((await call(ALLOWED, `/api/v2/logins/${code}`)).text).login.address, STRANGER);
  });

  test('connection strings and links name the public host', async () => {
    const forged = { 'x-forwarded-host': 'other.example' };
    const created = await call(ALLOWED, `/api/v2${project}/branches`, { endpoints: [{ type: 'read_write' }] }, forged);
    const { connection_uri: uri } = JSON.parse(created.text).connection_uris[0];
    assert.match(uri, /@db\.example\.com:\d+\/stratadb\?options=endpoint/);
    assert.match(await cli(deployment, 'console'), new RegExp(`^https://localhost:${port}/#sign-in=`));
  });

  test("an invitation's commands work through the proxy, and Postgres keeps Strata's authority", slow(), async () => {
    const invite = ['users', 'invite', 'maria', '--role', 'admin', '-o', 'json'];
    const { invitation } = JSON.parse(await cli(deployment, ...invite));
    const env = {
      ...process.env,
      XDG_STATE_HOME: join(directory, 'state'),
      npm_config_prefix: join(directory, 'npm'),
      npm_config_cache: join(directory, 'npm-cache'),
    };
    const authority = join(directory, 'ca/cert.pem');
    const installing = { ...env, npm_config_cafile: authority, npm_config_audit: 'false' };
    await exec('sh', ['-c', invitation.install_command], { env: installing });
    const strata = async (...args: string[]) => (await exec(join(directory, 'npm/bin/strata'), args, { env })).stdout;
    await assert.rejects(strata('login', invitation.url), /--ca-file/);
    assert.match(await strata('login', invitation.url, '--ca-file', authority), /as maria/);
    const uri = (await strata('connection-string', '--driver', 'psql', '--host', deployment.proxy.host)).trim();
    assert.match(uri, /sslmode=verify-full/);
    assert.equal((await exec('psql', [uri, '-XAtc', 'SELECT 1'])).stdout, '1\n');
  });

  test('events and logs arrive while their responses are open', async () => {
    const events = await open(ALLOWED, '/api/v2/events');
    let received = '';
    events.on('data', (data: Buffer) => (received += data.toString()));
    await cli(deployment, 'branches', 'create', 'watched');
    await waitUntil(() => received.includes('event: change'), 'the change has arrived');
    events.destroy();
    const [name] = JSON.parse((await call(ALLOWED, '/api/v2/logs')).text).logs;
    const logPath = `/api/v2/logs/${name}?follow=true&lines=1`;
    const log = await open(ALLOWED, logPath);
    await once(log, 'data');
    log.destroy();
    // By default, nginx holds back the start of a response until its buffer is full.
    for (const path of ['/api/v2/events', logPath]) {
      const headers = { authorization: `Bearer ${deployment.apiKey}` };
      const signal = AbortSignal.timeout(20_000);
      const response = await fetch(`http://127.0.0.1:${barePort}${path}`, { headers, signal });
      const reader = response.body!.getReader();
      assert.deepEqual([response.status, (await reader.read()).done], [200, false], path);
      await reader.cancel();
    }
  });

  test("a request can be larger than nginx's default limit", { skip: onCluster }, async () => {
    const body = { query: 'SELECT length($1::text)', params: ['x'.repeat(3_000_000)] };
    const answer = await call(ALLOWED, '/sql', body, { 'neon-connection-string': deployment.connectionString });
    assert.match(answer.text, /"length":3000000/);
  });

  test('the allowlist judges the client, whatever headers it sends', { skip: onCluster }, async () => {
    const settings = { allowed_ips: { ips: ['127.0.0.1', ALLOWED] } };
    assert.equal((await deployment.api('PATCH', project, { project: { settings } })).status, 200);
    for (const [path, run] of Object.entries(ways)) {
      assert.match(await run(ALLOWED), /admitted/, path);
      for (const headers of [{}, { 'x-forwarded-for': ALLOWED }])
        assert.match(await run(STRANGER, headers), /127\.0\.0\.3 is not among the allowed_ips/, path);
    }
  });

  test('the clients of an nginx with only proxy_pass do not count as local', { skip: onCluster }, async () => {
    assert.match(await postSql(barePort), /make it send X-Forwarded-For/);
    assert.match(await postSql(Number(new URL(deployment.origin).port)), /admitted/);
  });

  test('the clients of a proxy that is not trusted pass only without an allowlist', { skip: onCluster }, async () => {
    await deployment.restart();
    for (const [path, run] of Object.entries(ways)) assert.match(await run(ALLOWED), /--trusted-proxies/, path);
    assert.match(await postSql(barePort), /--trusted-proxies/);
    assert.match(await postSql(deployment.proxy.port, { 'x-forwarded-for': ALLOWED }), /--trusted-proxies/);
    await deployment.api('PATCH', project, { project: { settings: { allowed_ips: { ips: [] } } } });
    for (const [path, run] of Object.entries(ways)) assert.match(await run(STRANGER), /admitted/, path);
  });
});

test('a --trusted-proxies entry that is no address is rejected by name', async () => {
  const args = ['start', '--data-dir', join(tmpdir(), 'never-created'), '--trusted-proxies', '10.0.0.0/8, nginx'];
  await assert.rejects(exec(executable, args), /"nginx" must be an address or a network/);
});
