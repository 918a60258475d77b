/** Runs the programs of builds whose files are scattered, under each method of confinement. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import {
  chmodSync,
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, test } from 'node:test';
import {
  findInstallation,
  makeDirectoryFor,
  reachableInstallation,
  unprivilegedUser,
} from '../process/installation.ts';
import { buildDirectories } from './build-directories.ts';
import { Confinement } from './confinement.ts';
import { type Launcher, runProgram } from './launch.ts';

const [BIN, LIB, SHARE] = ['/usr/lib/postgresql/15/bin', '/usr/lib/postgresql/15/lib', '/usr/share/postgresql/15'];
const skip = !existsSync(join(BIN, 'postgres')) && "Debian's Postgres 15 is not installed: apt install postgresql-15";
const root = mkdtempSync(join(tmpdir(), 'strata-own-build-'));
chmodSync(root, 0o755);
const user = unprivilegedUser();
after(() => rmSync(root, { recursive: true, force: true }));

function write(path: string, text = ''): string {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
  return path;
}

/** Copies the least of Debian's server that initdb needs. Like the server's package, the copy has no pg_config. */
function unpack(top: string): string {
  const modules = ['plpgsql.so', 'dict_snowball.so'].map((name) => join(LIB, name));
  for (const path of [join(BIN, 'postgres'), join(BIN, 'initdb'), ...modules]) cpSync(path, join(top, path));
  const filter = (path: string): boolean => !/\/(contrib|man|extension\/(?!plpgsql).*)$/.test(path);
  cpSync(SHARE, join(top, SHARE), { recursive: true, filter });
  return join(top, BIN);
}

/** Returns a launcher for each method that this host allows. */
async function launchersFor(binDir: string, hidden: string[]): Promise<Launcher[]> {
  const options = { level: 'auto', libraryDirs: [join(root, 'launcher')], user, hidden, ownBinDir: binDir } as const;
  const both = await (await Confinement.open(options)).launcherFor(binDir);
  return [
    ...(both.hasNamespaces ? [{ ...both, landlockAbi: 0 }] : []),
    ...(both.landlockAbi > 0 ? [{ ...both, hasNamespaces: false }] : []),
  ];
}

function run(launcher: Launcher, program: string, ...args: string[]): Promise<string> {
  const cwd = join(root, 'work');
  rmSync(cwd, { recursive: true, force: true });
  makeDirectoryFor(user, cwd);
  const launch = { launcher, writable: [cwd] };
  return runProgram(program, args, { user, launch, cwd, env: { LC_ALL: 'C' } });
}

test("a build's directories are found from the paths in its server program", () => {
  const configured = ['/opt/my pg/bin', '-Wl,-rpath,/opt/my pg/modules', '/opt/my pg/données', `${root}/zones`];
  const moved = join(root, 'moved');
  write(join(moved, 'bin/postgres'), `\0${configured.join('\0')}\0`);
  for (const path of ['moved/modules/plpgsql.so', 'moved/données/postgres.bki', 'zones/UTC']) write(join(root, path));
  symlinkSync(join(moved, 'bin'), join(root, 'linked-bin'));
  assert.deepEqual(buildDirectories(join(root, 'linked-bin')), {
    binDir: join(moved, 'bin'),
    libDir: join(moved, 'modules'),
    shareDir: join(moved, 'données'),
    timeZoneDir: join(root, 'zones'),
  });
});

test('a scattered build runs confined, and sees nothing beside its files', { skip }, async () => {
  const top = join(root, 'scattered');
  const [binDir, share] = [unpack(top), join(top, SHARE)];
  const data = join(root, 'data');
  const secrets = ['data/tls/key.pem', 'other-role/secrets.json', 'catalogs/notes'].map((path) =>
    write(join(root, path)),
  );
  symlinkSync(secrets[0]!, join(share, 'tsearch_data/key.syn'));
  symlinkSync(root, join(share, 'everything'));
  // One file is behind two links, and all files of a directory are linked one by one.
  mkdirSync(join(root, 'alternatives'));
  renameSync(join(share, 'postgres.bki'), join(root, 'catalogs/postgres.bki'));
  symlinkSync('../catalogs/postgres.bki', join(root, 'alternatives/postgres.bki'));
  symlinkSync(join(root, 'alternatives/postgres.bki'), join(share, 'postgres.bki'));
  renameSync(join(share, 'timezonesets'), join(root, 'store'));
  mkdirSync(join(share, 'timezonesets'));
  for (const name of readdirSync(join(root, 'store')))
    symlinkSync(join(root, 'store', name), join(share, 'timezonesets', name));
  // A module's run path names the directory above the platform's data.
  const [library, module] = [join(root, 'libdependency.so'), join(top, LIB, 'dependent.so')];
  const compile = (input: string, ...flags: string[]) =>
    execFileSync('cc', ['-shared', '-fPIC', '-xc', '-', ...flags], { input });
  compile('int one(void) { return 1; }', '-o', library);
  compile(
    'int one(void); int f(void) { return one(); }',
    '-o',
    module,
    `-L${root}`,
    '-ldependency',
    `-Wl,-rpath,${root}`,
  );

  for (const launcher of await launchersFor(binDir, [data])) {
    assert.match(await run(launcher, join(binDir, 'initdb'), '--no-sync', 'cluster'), /Success/);
    await run(launcher, '/bin/cat', library);
    for (const path of [...secrets, join(share, 'tsearch_data/key.syn')])
      await assert.rejects(run(launcher, '/bin/cat', path), /No such file|Permission denied/, path);
    assert.deepEqual(
      launcher.readable.filter((path) => path.includes('timezonesets')),
      [],
    );
  }
});

test("the copy of a build from root's home has its share directory", { skip: skip || user === undefined }, async () => {
  const [home, staging] = [join(root, 'home'), join(root, 'staging')];
  mkdirSync(home, 0o700);
  const pgBinDir = unpack(home);
  renameSync(join(home, SHARE, 'postgres.bki'), join(home, 'postgres.bki'));
  symlinkSync(join(home, 'postgres.bki'), join(home, SHARE, 'postgres.bki'));
  const { binDir } = reachableInstallation(findInstallation({ pgBinDir }), user, staging);
  for (const launcher of (await launchersFor(binDir, [staging])).slice(0, 1)) {
    await run(launcher, '/bin/cat', join(binDir, '../../../../share/postgresql/15/postgres.bki'));
    assert.match(await run(launcher, join(binDir, 'initdb'), '--no-sync', 'cluster'), /Success/);
  }
});
