/**
 * Compiles en_US.UTF-8 for a host that lacks it, without root. The packages directory then contains:
 *
 *   locales/glibc-VERSION/en_US.utf8   the locale, which shim/locales.c finds when the C library does not
 *   locales/glibc-VERSION/locale       a wrapper that adds it to `locale -a`, from which Postgres imports collations
 *
 * The host's definitions are used if it has them. Otherwise they come from locale-sources.tar.zst, which has the
 * unchanged files of glibc 2.36 that en_US includes, and the UTF-8 character map (LGPL-2.1-or-later).
 */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { chmod, mkdtemp, readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { zstdDecompressSync } from 'node:zlib';
import { renameDurably } from '../../base/disk/durable-file.ts';
import { toStrataError } from '../../base/errors.ts';
import {
  hostHasLocale,
  isProvidedLocale,
  libcVersion,
  PROVIDED_LOCALE,
  recordLocaleFailure,
} from '../../base/process/locales.ts';
import { createPublicDirectory, packagesDirectory } from '../packages/directories.ts';

const NAME = 'en_US.utf8';
const HOST_SOURCES = '/usr/share/i18n';
const WRAPPER = `#!/bin/sh\nPATH=/usr/bin:/bin locale "$@" && { [ "$1" != -a ] || echo ${NAME}; }\n`;

let providing: Promise<void> | undefined;
let providedDirectory: string | undefined;

/** Compiles the locale once, if that is necessary. Never rejects: only databases with that locale need it. */
export function provideLocale(warn: (text: string) => void): Promise<void> {
  const provide = async (): Promise<void> => {
    if (!isProvidedLocale(PROVIDED_LOCALE) || hostHasLocale(NAME)) return;
    const directory = localeDirectory();
    if (!existsSync(directory)) await compileLocale(directory, existsSync(join(HOST_SOURCES, 'locales/en_US')));
    providedDirectory = directory;
  };
  providing ??= provide().catch((error: unknown) => {
    recordLocaleFailure();
    warn(
      `could not compile the locale ${PROVIDED_LOCALE} (${toStrataError(error).message}): if a database needs it, ` +
        'install it on this host, or set STRATA_EXTENSIONS_DIR to a writable directory',
    );
  });
  return providing;
}

/** The directory of the compiled locale, once `provideLocale` has found that the host needs it. */
export function providedLocaleDirectory(): string | undefined {
  return providedDirectory;
}

/** Creates `directory` atomically. Other processes may be doing the same. */
export async function compileLocale(directory: string, usesHostSources: boolean): Promise<void> {
  await createPublicDirectory(dirname(directory));
  const partial = await mkdtemp(`${directory}.partial-`);
  try {
    const [sources, result] = [join(partial, 'sources'), join(partial, 'result')];
    for (const path of [sources, result]) await createPublicDirectory(path);
    if (!usesHostSources) {
      const archive = await readFile(join(import.meta.dirname, 'locale-sources.tar.zst'));
      await writeFile(join(partial, 'sources.tar'), zstdDecompressSync(archive));
      await (await import('tar')).extract({ cwd: sources, file: join(partial, 'sources.tar') });
    }
    const env = { PATH: '/usr/bin:/bin', I18NPATH: usesHostSources ? HOST_SOURCES : sources };
    const args = ['--no-archive', '-i', 'en_US', '-f', 'UTF-8', join(result, NAME)];
    await promisify(execFile)('localedef', args, { env, cwd: partial });
    await writeFile(join(result, 'locale'), WRAPPER);
    for (const path of await readdir(result, { recursive: true })) await chmod(join(result, path), 0o755);
    await renameDurably(result, directory).catch((error: unknown) => {
      if (!existsSync(directory)) throw error;
    });
  } finally {
    await rm(partial, { recursive: true, force: true });
  }
}

/** The format of a compiled locale can change with the C library. */
function localeDirectory(): string {
  return join(packagesDirectory(), 'locales', `glibc-${libcVersion()}`);
}
