/**
 * Regenerates src/compute/packages/lock.json, which pins what `strata extensions install` downloads.
 * Run `bin/node tools/lock-packages.ts` with micromamba in PATH. It only resolves dependencies, so any machine can lock
 * both architectures. Builds that conda-forge lacks are reported and omitted.
 */
import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Lock, PackageName } from '../src/compute/packages/catalog.ts';
import { PG_VERSIONS } from '../src/postgres/version.ts';

interface Resolved {
  readonly name: string;
  readonly version: string;
  readonly subdir: string;
  readonly fn: string;
  readonly sha256: string;
  readonly size: number;
}

interface Recipe {
  /** The conda package whose version is shown as the extension's version. */
  readonly main: string;
  readonly keeps: (name: string) => boolean;
}

const PLATFORMS = { x64: 'linux-64', arm64: 'linux-aarch64' };
/** The oldest glibc version that Node supports. */
const GLIBC_VERSION = '2.28';
/**
 * Matches the conda packages that are omitted from PostGIS's dependencies, because a Postgres server loads nothing from
 * them. An old `sqlite` package would also overwrite the library of `libsqlite`.
 */
const UNUSED_BY_POSTGIS = /^(postgresql|sqlite|tzcode|tzdata|poppler-data|fonts?-.*|.*-(devel|tools))$/;
const RECIPES: Readonly<Record<Exclude<PackageName, 'postgres'>, Recipe>> = {
  vector: { main: 'pgvector', keeps: (name) => name === 'pgvector' },
  postgis: { main: 'postgis', keeps: (name) => !UNUSED_BY_POSTGIS.test(name) },
  pg_upgrade: { main: 'postgresql', keeps: () => true },
};

/**
 * Returns no packages if micromamba finds no solution for the specs. Throws on other failures, so that they cannot
 * remove entries from the lock file.
 */
function resolvePackages(platform: string, specs: readonly string[]): Resolved[] {
  const options = ['--dry-run', '--yes', '--json', '--override-channels', '--channel', 'conda-forge'];
  const target = ['--platform', platform, '--prefix', join(tmpdir(), 'strata-lock')];
  const { error, stdout, stderr } = spawnSync('micromamba', ['create', ...options, ...target, ...specs], {
    env: { ...process.env, CONDA_OVERRIDE_GLIBC: GLIBC_VERSION },
    encoding: 'utf8',
    maxBuffer: Infinity,
  });
  if (error !== undefined) throw error;
  const result = JSON.parse(stdout || '{}') as { actions?: { LINK: Resolved[] }; solver_problems?: string[] };
  if (result.actions !== undefined) return result.actions.LINK;
  if (result.solver_problems !== undefined) return [];
  throw new Error(`micromamba could not resolve ${specs.join(' ')}: ${stderr}${stdout}`);
}

const lock: Lock = { builds: [], archives: {} };
for (const [arch, platform] of Object.entries(PLATFORMS)) {
  for (const pgVersion of PG_VERSIONS) {
    for (const [name, { main, keeps }] of Object.entries(RECIPES)) {
      const resolved = resolvePackages(platform, [`postgresql=${pgVersion}`, ...(main === 'postgresql' ? [] : [main])]);
      const version = resolved.find((each) => each.name === main)?.version;
      console.log(`${name} for Postgres ${pgVersion} on ${arch}: ${version ?? 'no build'}`);
      if (version === undefined) continue;
      const paths: string[] = [];
      for (const { subdir, fn, sha256, size } of resolved.filter((each) => keeps(each.name))) {
        paths.push(`${subdir}/${fn}`);
        lock.archives[`${subdir}/${fn}`] = { sha256, sizeBytes: size };
      }
      lock.builds.push({ name, pgVersion, arch, version, paths: paths.sort() });
    }
  }
}
lock.archives = Object.fromEntries(Object.entries(lock.archives).sort(([a], [b]) => (a < b ? -1 : 1)));
writeFileSync(join(import.meta.dirname, '../src/compute/packages/lock.json'), `${JSON.stringify(lock, null, 2)}\n`);
