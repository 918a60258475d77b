/**
 * What Strata can install from conda-forge. A package has one build for each Postgres major and architecture. A build
 * is a set of conda archives, pinned by SHA-256 in lock.json, which tools/lock-packages.ts generates.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { PackageBuild } from '../../api/settings/extensions.ts';

/** The installable extension packages. Each is named after its main extension. */
export const EXTENSION_PACKAGES = ['postgis', 'vector'] as const;
/**
 * All downloadable packages. `postgres` is conda-forge's build of Postgres, with its headers. `pg_upgrade` has the same
 * archives, but is used only for its tools, and never runs a compute.
 */
export const PACKAGE_NAMES = [...EXTENSION_PACKAGES, 'pg_upgrade', 'postgres'] as const;
export type PackageName = (typeof PACKAGE_NAMES)[number];
/**
 * Packages that need a newer C++ runtime library than most systems have. Each bundles that library, and Postgres must
 * load it at startup.
 */
export const NEEDS_RUNTIME: readonly PackageName[] = ['postgis'];

export interface Archive {
  /** The archive's path relative to the channel, for example `linux-64/pgvector-0.8.1-h64af21c_0.conda`. */
  readonly path: string;
  readonly sha256: string;
  readonly sizeBytes: number;
}

export interface Build extends PackageBuild {
  readonly name: PackageName;
  readonly archives: readonly Archive[];
}

export interface Lock {
  builds: { name: string; pgVersion: number; arch: string; version: string; paths: string[] }[];
  archives: Record<string, Omit<Archive, 'path'>>;
}

let lock: Lock | undefined;

/** The package's builds for this machine's architecture, in ascending order of Postgres major. */
export function buildsOf(name: PackageName): Build[] {
  lock ??= JSON.parse(readFileSync(join(import.meta.dirname, 'lock.json'), 'utf8')) as Lock;
  const { builds, archives } = lock;
  return builds
    .filter((build) => build.name === (name === 'postgres' ? 'pg_upgrade' : name) && build.arch === process.arch)
    .map(({ pgVersion, version, paths }) => ({
      name,
      pgVersion,
      version,
      archives: paths.map((path) => ({ path, ...archives[path]! })),
    }));
}

export function extensionBuilds(): Build[] {
  return EXTENSION_PACKAGES.flatMap(buildsOf);
}

export function findBuild(name: PackageName, pgVersion: number): Build | undefined {
  return buildsOf(name).find((build) => build.pgVersion === pgVersion);
}
