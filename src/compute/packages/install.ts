/**
 * Installs a build into the packages directory (directories.ts). The build is unpacked and flushed in `partial/`, then
 * renamed, then linked. After a crash at any step, the package is either installed completely or not visible.
 */
import { createHash, randomBytes } from 'node:crypto';
import { existsSync, realpathSync } from 'node:fs';
import { cp, mkdir, open, readdir, rm, symlink } from 'node:fs/promises';
import { basename, dirname, join, relative } from 'node:path';
import { describeBuild } from '../../api/settings/extensions.ts';
import { type DirectoryLock, lockDirectory } from '../../base/disk/directory-lock.ts';
import { renameDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import type { Archive, Build } from './catalog.ts';
import { isUsedWithPgxs, unpackArchive } from './conda-archive.ts';
import { compiledPath, createPublicDirectory, packagePath, packagesDirectory } from './directories.ts';
import { openSource, type Source } from './source.ts';

export interface TransferOptions {
  readonly source?: Source;
  readonly progress: (text: string) => void;
  readonly signal?: AbortSignal;
}

const PROGRESS_INTERVAL_MS = 2_000;
const LOCK_WAIT_SECONDS = 1_800;

/** Installs a build of an extension package or of the Postgres tools. Returns false if it was already installed. */
export async function installBuild(
  build: Build,
  options: TransferOptions,
  directory = packagesDirectory(),
): Promise<boolean> {
  const hash = createHash('sha256')
    .update(build.archives.map(({ sha256 }) => sha256).join())
    .digest('hex');
  const prefix = join(directory, 'builds', `${build.name}-${build.pgVersion}-${hash.slice(0, 12)}`);
  const link = packagePath(build.name, build.pgVersion, directory);
  if (existsSync(link) && existsSync(prefix) && realpathSync(link) === realpathSync(prefix)) return false;
  const partial = join(directory, 'partial');
  try {
    for (const path of [prefix, link]) await createPublicDirectory(dirname(path));
    const lock = await waitForLock(directory, options);
    try {
      await rm(partial, { recursive: true, force: true });
      if (!existsSync(prefix)) {
        await mkdir(partial);
        await readArchives(build, options, ({ path }, bytes) =>
          unpackArchive(path, bytes, partial, prefix, build.name === 'postgres' ? isUsedWithPgxs : undefined),
        );
        await sealTree(partial, options.signal);
        await renameDurably(partial, prefix);
      }
      await symlink(relative(dirname(link), prefix), partial);
      await renameDurably(partial, link);
      return true;
    } finally {
      await rm(partial, { recursive: true, force: true }).finally(() => lock.release());
    }
  } catch (error) {
    if (error instanceof StrataError || options.signal?.aborted === true) throw error;
    throw new StrataError(
      'bad-request',
      `could not install ${describeBuild(build)} in ${directory} (${(error as Error).message}): ` +
        'check that the directory is writable and has free space, or start Strata with another STRATA_EXTENSIONS_DIR',
      { cause: error },
    );
  }
}

/**
 * Adds directories of files, by their names such as `lib`, to what was compiled for a Postgres build. The result
 * replaces the earlier state at once, if `verify` accepts its directory.
 */
export async function installCompiled(
  buildId: string,
  parts: Readonly<Record<string, string>>,
  verify: (root: string) => Promise<void>,
  options: TransferOptions,
  directory: string,
): Promise<void> {
  const link = compiledPath(buildId, directory);
  const nameOf = (random: string): string => `compiled-${buildId}-${random}`;
  const prefix = join(directory, 'builds', nameOf(randomBytes(6).toString('hex')));
  const partial = join(directory, 'partial');
  for (const path of [prefix, link]) await createPublicDirectory(dirname(path));
  const lock = await waitForLock(directory, options);
  try {
    await rm(partial, { recursive: true, force: true });
    await mkdir(partial);
    const earlier = existsSync(link) ? realpathSync(link) : undefined;
    const root = join(partial, 'files');
    if (earlier !== undefined) await cp(earlier, root, { recursive: true });
    for (const [name, path] of Object.entries(parts))
      if (existsSync(path)) await cp(path, join(root, name), { recursive: true, dereference: true });
    await sealTree(partial, options.signal);
    await verify(root);
    await renameDurably(root, prefix);
    await symlink(relative(dirname(link), prefix), root);
    await renameDurably(root, link);
    // Keep the previous state, in which a server may just be looking up a file.
    const kept = [basename(prefix), basename(earlier ?? '')];
    for (const name of await readdir(dirname(prefix)))
      if (name === nameOf(name.slice(-12)) && !kept.includes(name))
        await rm(join(dirname(prefix), name), { recursive: true });
  } finally {
    await rm(partial, { recursive: true, force: true }).finally(() => lock.release());
  }
}

/** Passes each verified archive to `use`, and reports progress. */
export async function readArchives(
  build: Build,
  { source = openSource(), progress, signal }: TransferOptions,
  use: (archive: Archive, bytes: Buffer) => Promise<void>,
): Promise<void> {
  const totalBytes = build.archives.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
  progress(`fetching ${describeBuild(build)} (${formatBytes(totalBytes)}) from ${source.name}`);
  let finishedBytes = 0;
  let currentBytes = 0;
  const timer = setInterval(() => {
    const doneBytes = finishedBytes + currentBytes;
    const percent = Math.floor((100 * doneBytes) / totalBytes);
    progress(`${describeBuild(build)}: ${percent} %, ${formatBytes(doneBytes)} of ${formatBytes(totalBytes)}`);
  }, PROGRESS_INTERVAL_MS);
  try {
    for (const archive of build.archives) {
      signal?.throwIfAborted();
      await use(archive, await source.read(archive, (bytes) => (currentBytes = bytes), signal));
      finishedBytes += archive.sizeBytes;
      currentBytes = 0;
    }
  } finally {
    clearInterval(timer);
  }
}

async function waitForLock(directory: string, { progress, signal }: TransferOptions): Promise<DirectoryLock> {
  for (let seconds = 0; ; seconds++) {
    signal?.throwIfAborted();
    try {
      return await lockDirectory(directory, 1_000);
    } catch (error) {
      if (!(error instanceof StrataError) || seconds === LOCK_WAIT_SECONDS) throw error;
      if (seconds === 0) progress(`waiting for another installation in ${directory}`);
    }
  }
}

/** Makes all files readable by every user, and writable only by their owner. */
async function sealTree(path: string, signal: AbortSignal | undefined): Promise<void> {
  signal?.throwIfAborted();
  await using handle = await open(path, 'r');
  const status = await handle.stat();
  for (const entry of status.isDirectory() ? await readdir(path, { withFileTypes: true }) : []) {
    if (!entry.isSymbolicLink()) await sealTree(join(path, entry.name), signal);
  }
  await handle.chmod((status.mode & 0o100) === 0 ? 0o644 : 0o755);
}
