/**
 * Tests what native code in a compute can reach at each level of confinement. The platform runs as an ordinary user,
 * who owns the keys and all computes, so file permissions protect nothing.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import {
  chmodSync,
  chownSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { buildNativeLibrary } from '../../../../src/base/native-library.ts';
import { LAUNCHER_SOURCES } from '../../../../src/compute/confinement/build.ts';
import { isReachableBy, unprivilegedUser } from '../../../../src/compute/process/installation.ts';
import { slow } from '../../../extent.ts';
import { baseDirectoriesIn } from '../base-directories.ts';
import { executable } from '../../../harness/cli.ts';
import { TestPlatform } from '../../../harness/platform.ts';
import { compile, makeOwnBuild } from './own-build.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-test-confinement-'));
chmodSync(directory, 0o755);
const user = unprivilegedUser();
const launcher = await buildNativeLibrary(LAUNCHER_SOURCES, directory);
const abi = Number(execFileSync(launcher, ['-a'], { encoding: 'utf8' }));
const hasNamespaces = spawnSync('unshare', ['-Urm', 'true'], { uid: user?.uid, gid: user?.gid }).status === 0;
const cannotRead = user !== undefined && !isReachableBy(user, executable) && 'the user cannot read the repository';
const skip = cannotRead || (!(hasNamespaces && abi >= 6) && 'this host does not allow full confinement');

const listener = createServer((socket) => socket.destroy());
let segment: string;
let platform: TestPlatform;
let args: string[];
let projectId: string;
let uris: Record<'other' | 'restricted' | 'open' | 'sandbox', string>;

async function instanceOf(uri: string) {
  const backend = await platform.connect(uri);
  const { pid } = (await backend.query('SELECT pg_backend_pid() AS pid')).rows[0];
  const postmaster = Number(/^PPid:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))![1]);
  await backend.end();
  const { dataDir } = platform.postmasters().find((each) => each.pid === postmaster)!;
  const environment = readFileSync(`/proc/${postmaster}/environ`, 'utf8');
  const maps = readFileSync(`/proc/${postmaster}/maps`, 'utf8');
  return {
    pid: String(postmaster),
    directory: dirname(dataDir),
    socket: join(/STRATA_QUESTIONS=([^\0]+)/.exec(environment)![1]!, '../.s.PGSQL.5432'),
    memory: /STRATA_SHARED_MEMORY=([^\0]+)/.exec(environment)![1]!,
    base: baseDirectoriesIn(join(platform.dataDir, 'computes')).find((path) => maps.includes(path))!,
  };
}

/** Returns the names of the attempts that succeed from an open branch, whose parent is restricted. */
async function reachable(): Promise<string[]> {
  const [other, restricted, own] = [
    await instanceOf(uris.other),
    await instanceOf(uris.restricted),
    await instanceOf(uris.open),
  ];
  const key = (name: string) => join(platform.dataDir, name);
  const fileIn = (path: string) => join(path, readdirSync(path)[0]!);
  const attempts: Record<string, readonly [string, string]> = {
    "another project's directory": ['read', other.directory],
    "another project's token": ['read', join(other.directory, 'token')],
    "another project's shared memory": ['read', other.memory],
    "another project's environment": ['read', `/proc/${other.pid}/environ`],
    "another project's root": ['read', `/proc/${other.pid}/root/${other.directory}/token`],
    "another project's base": ['write', fileIn(other.base)],
    "the restricted parent's token": ['read', join(restricted.directory, 'token')],
    "the restricted parent's base": ['read', fileIn(restricted.base)],
    ...Object.fromEntries(
      ['api-key', 'password-key', 'secrets.json', 'tls/key.pem', 'state.db'].map((name) => [name, ['read', key(name)]]),
    ),
    'the object store': ['read', join(platform.dataDir, '../../store')],
    'the Postgres build': ['write', join(directory, 'build/bin/pg_ctl')],
    '/dev/shm': ['create', '/dev/shm'],
    chmod: ['chmod', key('api-key')],
    'chmod of the build': ['chmod', '/proc/self/exe'],
    truncate: ['truncate', key('api-key')],
    'symbolic link': ['symlink', key('api-key')],
    'process list': ['read', `/proc/${other.pid}/cmdline`],
    signal: ['signal', other.pid],
    'resource limit': ['limit', other.pid],
    priority: ['renice', other.pid],
    socket: ['socket', other.socket],
    'System V': ['segment', segment],
  };
  const port = String((listener.address() as AddressInfo).port);
  const client = await platform.connect(uris.open);
  const probe = async (action: string, target: string, on = client): Promise<boolean> =>
    (await on.query('SELECT probe($1::text::cstring, $2::text::cstring)', [action, target])).rows[0].probe === 0;
  assert(await probe('write', fileIn(own.base)));
  assert(await probe('socket', own.socket));
  assert(await probe('signal', own.pid));
  assert(await probe('tcp', port));
  assert(await probe('read', join(directory, 'granted')));
  assert.equal((await client.query('SELECT count(*)::int FROM t')).rows[0].count, 10_000);
  const found: string[] = [];
  for (const [name, [action, target]] of Object.entries(attempts)) if (await probe(action, target)) found.push(name);
  const sandbox = await platform.connect(uris.sandbox);
  if (await probe('tcp', port, sandbox)) found.push('TCP without outbound connections');
  await Promise.all([client.end(), sandbox.end()]);
  return found.length > Object.keys(attempts).length ? ['everything'] : found;
}

async function restart(env: Record<string, string>, ...more: string[]): Promise<void> {
  await platform.stop();
  await platform.start([...args, ...more], { LD_PRELOAD: join(directory, 'older-host.so'), ...env });
}

async function level(): Promise<string> {
  return (await platform.cliJson<{ confinement: { level: string } }>(['status'])).confinement.level;
}

after(() => rmSync(directory, { recursive: true, force: true }));

describe('native code in a compute', { skip }, () => {
  before(async () => {
    await once(listener.listen(0, '127.0.0.1'), 'listening');
    segment = /\d+/.exec(execFileSync('ipcmk', ['-M', '4096', '-p', '0666'], { encoding: 'utf8' }))![0];
    compile(join(directory, 'older-host.so'), 'older-host.c');
    writeFileSync(join(directory, 'granted'), '');
    const binDir = makeOwnBuild(directory, user);
    // The data directory and the object store are inside the build, whose other files Postgres may read.
    const [home, store] = [join(directory, 'build/share/home'), join(directory, 'build/share/store')];
    for (const path of [home, store]) mkdirSync(path);
    if (user)
      for (const path of [home, store, join(binDir, 'postgres'), join(binDir, 'pg_ctl')])
        chownSync(path, user.uid, user.gid);
    args = ['--pg-bin-dir', binDir, '--allow-extensions', 'probe', '--confinement-paths', join(directory, 'granted')];
    platform = await TestPlatform.start({
      dataDir: join(home, 'data'),
      args: [...args, '--object-store', store],
      user,
      env: { STRATA_CONFINEMENT: '' },
    });
    await platform.psql('CREATE EXTENSION probe; CREATE TABLE t AS SELECT generate_series(1, 10000) AS n');
    await platform.cli(['branches', 'restrict', 'main']);
    await platform.cli(['branches', 'create', 'open']);
    await platform.cli(['branches', 'unrestrict', '--yes', 'open']);
    await platform.cli(['branches', 'allow-outbound', 'open']);
    const uriOf = async (...more: string[]) => (await platform.cli(['connection-string', ...more])).stdout.trim();
    const [{ id }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    projectId = id;
    const { key } = await platform.cliJson<{ key: string }>([
      'api-keys',
      'create',
      'agent',
      '--sandbox',
      'open',
      '--no-outbound',
    ]);
    const created = await fetch(`http://127.0.0.1:${platform.httpPort}/api/v2/projects/${id}/branches`, {
      method: 'POST',
      headers: { authorization: `Bearer ${key}`, 'content-type': 'application/json' },
      body: JSON.stringify({ endpoints: [{ type: 'read_write' }] }),
    });
    const sandbox = JSON.parse(await created.text()).connection_uris[0].connection_uri;
    const [restricted, open] = [await uriOf('main'), await uriOf('open')];
    await platform.cli(['projects', 'create', '--name', 'other']);
    uris = { restricted, open, sandbox, other: await uriOf('main', '--project', 'other') };
    await platform.stop();
    // A cache from before the restriction has no base.
    rmSync(join(platform.dataDir, 'computes'), { recursive: true });
    // This start remembers the object store.
    await platform.start(args);
  });
  after(async () => {
    listener.close();
    spawnSync('ipcrm', ['-m', segment]);
    await platform?.destroy();
  });

  test('reaches only its own files, sockets and processes by default', async () => {
    assert.equal(await level(), 'full');
    assert.deepEqual(await reachable(), []);
  });

  test('reads a dictionary to which the build links', async () => {
    const create = 'CREATE TEXT SEARCH DICTIONARY linked (template = synonym, synonyms = linked)';
    await platform.psql(create, uris.open);
    assert.equal(await platform.psql("SELECT ts_lexize('linked', 'feline')", uris.open), '{cat}');
  });

  test('reaches everything if confinement is off', slow(), async () => {
    await restart({}, '--confinement', 'none');
    assert.deepEqual(await reachable(), ['everything']);
  });

  test('is confined by Landlock where namespaces are forbidden, as in Docker', async () => {
    await restart({ NO_NAMESPACES: '1' });
    assert.equal(await level(), 'landlock');
    const found = (await reachable()).filter((name) => name !== 'socket' || abi >= 11);
    assert.deepEqual(found, ['chmod', 'chmod of the build']);
  });

  test('is confined by namespaces on a kernel without Landlock', slow(), async () => {
    await restart({ NO_LANDLOCK: '1' }, '--confinement', 'namespaces');
    assert.equal(await level(), 'namespaces');
    assert.deepEqual(await reachable(), ['process list', 'signal', 'TCP without outbound connections']);
  });

  test('a host without either feature starts, unless the operator requires a level', slow(), async () => {
    const host = { NO_NAMESPACES: '1', NO_LANDLOCK: '1' };
    await assert.rejects(
      restart(host, '--confinement', 'landlock'),
      /level landlock is required, but this host allows only none \(could not create a user namespace/,
    );
    await restart(host);
    assert.equal(await level(), 'none');
    assert.equal(await platform.psql('SELECT count(*) FROM t', uris.open), '10000');
  });

  test("loses its restricted parent's files when its running branch is opened", async () => {
    await restart({});
    await platform.cli(['branches', 'create', 'opened', '--project', projectId]);
    const cli = (...more: string[]) => platform.cli([...more, 'opened', '--project', projectId]);
    await cli('branches', 'restrict');
    await cli('endpoints', 'suspend');
    const uri = (await cli('connection-string')).stdout.trim();
    const { directory: lender } = await instanceOf(uris.restricted);
    const canRead = () => platform.psql(`SELECT probe('read', '${lender}') = 0`, uri);
    assert.equal(await canRead(), 't');
    await cli('branches', 'unrestrict', '--unprotect', '--accept-open-rows', '--yes');
    assert.equal(await canRead(), 'f');
  });
});
