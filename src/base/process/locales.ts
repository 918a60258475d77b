/** Asks the C library of this host about its locales. */
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';

/** The locale that Strata compiles for its computes if the host lacks it (compute/process/provided-locale.ts). */
export const PROVIDED_LOCALE = 'en_US.UTF-8';

let libc: { readonly glibcVersionRuntime?: string } | undefined;
let hasCompilingFailed = false;

/** Stops this process from counting on the provided locale. */
export function recordLocaleFailure(): void {
  hasCompilingFailed = true;
}

/** Returns true if computes can use the locale. */
export function isLocaleInstalled(name: string): boolean {
  return isProvidedLocale(name) || hostHasLocale(name);
}

export function isProvidedLocale(name: string): boolean {
  if (hasCompilingFailed) return false;
  if (process.env['STRATA_PROVIDE_LOCALE'] === 'off' || !/^en_US\.(?:UTF|utf)-?8$/.test(name)) return false;
  return ['/usr/bin/localedef', '/bin/localedef'].some(existsSync);
}

/** Also returns true if the `locale` program is not installed. */
export function hostHasLocale(name: string): boolean {
  const { stderr } = spawnSync('locale', ['charmap'], { env: { ...process.env, LC_ALL: name }, encoding: 'utf8' });
  return !(stderr ?? '').includes('Cannot set');
}

export function libcVersion(): string | undefined {
  libc ??= (process.report.getReport() as { header: NonNullable<typeof libc> }).header;
  return libc.glibcVersionRuntime;
}
