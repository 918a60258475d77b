/**
 * Uses a platform through published ports, as from the host of a container. The platform has its own network namespace,
 * and forwarders on this machine's loopback address stand in for docker-proxy. Needs root.
 */
import assert from 'node:assert/strict';
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { get } from 'node:https';
import { type AddressInfo, connect, createServer, type Server } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { noChromium, noPsql } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { NetworkNamespace } from '../../harness/network-namespace.ts';
import { waitUntil } from '../../harness/platform.ts';
import { PINNED_HOST } from '../../pinned-host.ts';
import { Agent } from '../agents/agent.ts';
import { launchBrowser, openPage, runInEditor } from '../platform/console-browser.ts';

const run = promisify(execFile);
const skip = (process.getuid?.() !== 0 || !existsSync('/usr/sbin/ip')) && 'only root can create a network namespace';
/** Stands for an address of the container's host, which the container does not have. */
const PUBLIC_ADDRESS = '127.0.0.9';

describe("a platform behind a container's published ports", { skip: skip || noPsql }, () => {
  const forwarders: Server[] = [];
  let container: NetworkNamespace;
  let directory: string;
  let platform: ChildProcess | undefined;
  let ports: Record<'--pg-port' | '--pooled-port' | '--http-port', number>;
  let origin: string;
  let key: string;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-published-'));
    chmodSync(directory, 0o711);
    container = new NetworkNamespace(74, () => 0);
    await container.start();
    ports = { '--pg-port': await publish(), '--pooled-port': await publish(), '--http-port': await publish() };
    origin = `http://127.0.0.1:${ports['--http-port']}`;
    await start();
    key = readFileSync(join(directory, 'data/api-key'), 'utf8').trim();
  });
  after(async () => {
    await stop();
    for (const forwarder of forwarders) forwarder.close();
    container.close();
    rmSync(directory, { recursive: true });
  });

  async function publish(host = '127.0.0.1', wanted = 0): Promise<number> {
    const forwarder = createServer({ allowHalfOpen: true }, (client) => {
      pipeline(client, connect({ host: container.host, port, allowHalfOpen: true }), client, () => {});
    });
    forwarders.push(forwarder);
    await once(forwarder.listen(wanted, host), 'listening');
    const { port } = forwarder.address() as AddressInfo;
    return port;
  }

  function inContainer(...args: string[]) {
    const env = { ...PINNED_HOST, ...process.env, STRATA_DATA_DIR: join(directory, 'data'), XDG_STATE_HOME: directory };
    return ['ip', [...container.prefix.slice(1), executable, ...args], { env }] as const;
  }

  async function start(...args: string[]): Promise<void> {
    const portArgs = Object.entries(ports).flat().map(String);
    const child = (platform = spawn(...inContainer('start', '--host', '0.0.0.0', ...portArgs, ...args)));
    let output = '';
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (data: Buffer) => (output += data.toString()));
    await waitUntil(() => /^ready$/m.test(output) || child.exitCode !== null, 'the platform has started', 120_000);
    assert.equal(child.exitCode, null, output);
  }

  async function stop(): Promise<void> {
    if (platform?.kill()) await once(platform, 'exit');
  }

  async function onHost(...args: string[]): Promise<string> {
    return (await run(executable, args, { env: { ...process.env, STRATA_API_URL: origin, STRATA_API_KEY: key } }))
      .stdout;
  }

  async function assertConnects(output: string): Promise<void> {
    const uri = /postgresql:\/\/[^\s"']+/.exec(output)?.[0] ?? assert.fail(output);
    assert.equal(new URL(uri).hostname, '127.0.0.1');
    assert.equal((await run('psql', [uri, '-XAtc', 'SELECT 1'])).stdout, '1\n');
  }

  test('the link of "strata console" signs in, and the SQL editor works', slow(noChromium), async (context) => {
    const browser = await launchBrowser();
    context.after(() => browser.close());
    const problems: string[] = [];
    const page = await openPage(browser, problems);
    await page.goto((await run(...inContainer('console'))).stdout.trim());
    await page.getByRole('link', { name: /^SQL/ }).click();
    await runInEditor(page, "SELECT 'pub' || 'lished'");
    await page.getByText('published', { exact: true }).waitFor();
    assert.deepEqual(problems, []);
  });

  test('each connection string that the CLI prints on the host works there', async () => {
    await assertConnects(await onHost('branches', 'create', 'dev'));
    await assertConnects(await onHost('connection-string', 'dev'));
    await assertConnects(await onHost('connection-string', 'dev', '--pooled'));
    await assertConnects(await onHost('roles', 'reset-password', '--branch', 'dev'));
    assert.equal(await onHost('exec', '--parent', 'dev', '--', 'psql', '-XAtc', 'SELECT 1'), '1\n');
    await assertConnects(await onHost('projects', 'create', 'shop'));
    await onHost('projects', 'delete', 'shop', '--yes');
  });

  test("an agent runs SQL at the guide's URL, and gets a connection string that works", async () => {
    await using agent = await Agent.overHttp(origin, key);
    await agent.call('create_branch', { branchName: 'task' });
    assert.deepEqual(await agent.rows('task', "SELECT 'ran'"), [['ran']]);
    await assertConnects(JSON.stringify(await agent.call('get_connection_string', { branchId: 'task' })));
  });

  test('a client that names another host must use HTTPS', async () => {
    const response = await fetch(`http://${container.host}:${ports['--http-port']}/health`);
    assert.match(await response.text(), /requires HTTPS/);
  });

  test('the certificates cover the address of --public-url, and a trusted proxy needs no TLS', slow(), async () => {
    for (const port of Object.values(ports)) await publish(PUBLIC_ADDRESS, port);
    const url = `https://${PUBLIC_ADDRESS}:${ports['--http-port']}`;
    await stop();
    await start('--public-url', url, '--trusted-proxies', container.gateway);
    assert.equal((await fetch(`http://${container.host}:${ports['--http-port']}/health`)).status, 200);
    const root = join(directory, 'data/tls/cert.pem');
    const [response] = await once(get(`${url}/health`, { ca: readFileSync(root), agent: false }), 'response');
    assert.equal(response.resume().statusCode, 200);
    const uri = new URL(await onHost('connection-string', '--host', PUBLIC_ADDRESS));
    uri.search = uri.search.replace('sslmode=require', `sslmode=verify-full&sslrootcert=${root}`);
    assert.equal((await run('psql', [uri.href, '-XAtc', 'SELECT 1'])).stdout, '1\n');
  });
});
