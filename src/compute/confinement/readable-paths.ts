/** The files outside its own directories that a confined Postgres may read: the system's software, and its build. */
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { contains, realPathOf } from './build-directories.ts';
import type { ProcessOwner } from './launch.ts';

const SOFTWARE = ['/usr', '/bin', '/lib', '/lib64', '/nix/store', '/gnu/store', '/var/cache/postgresql/dicts'];
/** /etc also holds secrets, so only the files of the C library, OpenSSL and libpq are allowed. */
const CONFIGURATION = [
  ...['ld.so.cache', 'alternatives', 'localtime', 'locale.alias', 'passwd', 'group', 'nsswitch.conf'],
  ...['hosts', 'host.conf', 'resolv.conf', 'gai.conf', 'services', 'krb5.conf', 'odbcinst.ini'],
  ...['ssl/certs', 'ssl/openssl.cnf', 'pki/tls/certs', 'pki/tls/openssl.cnf', 'pki/ca-trust', 'crypto-policies'],
  ...['system-fips', 'ssl/fipsmodule.cnf', 'pki/tls/fips_local.cnf', 'pki/tls/openssl.d'],
].map((name) => join('/etc', name));
/** These programs replace their resolv.conf, so a rule for the file would not last. */
const RESOLVERS = ['/run/systemd/resolve', '/run/resolvconf'];
/** Where the C library finds users that are not in /etc/passwd. Postgres' tools fail if they cannot find their own. */
const USER_DATABASES = [
  ...['/run/systemd/userdb', '/run/userdb', '/etc/userdb', '/var/lib/extrausers', '/var/lib/misc', '/var/run/nscd'],
  ...['/var/lib/sss/pipes/nss', '/var/lib/sss/mc', '/var/run/nslcd', '/var/run/samba/winbindd'],
];
const KERNEL = [
  ...['/proc/meminfo', '/proc/cpuinfo', '/proc/stat', '/proc/loadavg'],
  '/proc/sys/crypto/fips_enabled', // OpenSSL silently leaves FIPS mode off if it cannot read this.
  ...['/sys/devices/system', '/sys/kernel/mm', '/dev/urandom', '/dev/random', '/dev/zero'],
];
/** The directories of a build, beside its bin directory. */
const BUILD_PARTS = ['lib', 'lib64', 'libexec', 'share', 'ssl/cacert.pem', 'ssl/cert.pem', 'ssl/openssl.cnf'];

/** Returns true if the user that runs Postgres comes from LDAP, systemd or another source. */
export function isOutsideUser(user: ProcessOwner | undefined): boolean {
  const lines = existsSync('/etc/passwd') ? readFileSync('/etc/passwd', 'utf8').split('\n') : [];
  return user === undefined && !lines.some((line) => line.split(':')[2] === String(process.geteuid!()));
}

export function systemPaths(user: ProcessOwner | undefined): string[] {
  // The shim reads the memory use of its cgroup, which may be created after the start.
  const mounts = readFileSync('/proc/self/mounts', 'utf8').matchAll(/^\S+ (\S+) (?:cgroup2 |cgroup \S*\bmemory\b)/gm);
  const cgroups = Array.from(mounts, ([, path]) => path!);
  const locales = process.env['LOCPATH']?.split(':').filter((path) => path.startsWith('/')) ?? [];
  const users = isOutsideUser(user) ? USER_DATABASES : [];
  return [...SOFTWARE, ...CONFIGURATION, ...RESOLVERS, ...users, ...KERNEL, ...cgroups, ...locales].filter(existsSync);
}

/** Returns the directories of the build whose programs are in `binDir`, which may be reached through links. */
export function buildPaths(binDir: string): string[] {
  const binDirs = new Set([binDir, realPathOf(binDir), dirname(realPathOf(join(binDir, 'postgres')))]);
  const parts = [...binDirs].flatMap((path) => [path, ...BUILD_PARTS.map((name) => join(dirname(path), name))]);
  return [...new Set(parts)].filter(existsSync);
}

/**
 * Returns paths that cover the same files as `paths`, except those at or below `hidden`. A directory that contains a
 * hidden path is replaced by its other entries. A path below a hidden one stays, because it was named on purpose.
 */
export function withoutHidden(paths: readonly string[], hidden: readonly string[]): string[] {
  const realHidden = hidden.map(realPathOf);
  const carve = (path: string): string[] => {
    const real = realPathOf(path);
    if (realHidden.includes(real)) return [];
    if (!realHidden.some((each) => contains(real, each))) return [path];
    // A link could lead to any file, and would allow it.
    const entries = entriesOf(path).filter((entry) => contains(real, realPathOf(entry)));
    return entries.filter((entry) => realPathOf(entry) !== real).flatMap(carve);
  };
  const carved = [...new Set(paths.flatMap(carve))].sort();
  // Each path costs time at every start. One that is reached through a link needs its own rule.
  const isCovered = (path: string): boolean =>
    carved.some((other) => other !== path && contains(other, path) && contains(realPathOf(other), realPathOf(path)));
  // The launcher need not mount the target of a link if it has already mounted the target's directory.
  const isDirect = (path: string): number => Number(realPathOf(path) === path);
  return carved.filter((path) => !isCovered(path)).sort((a, b) => isDirect(b) - isDirect(a));
}

function entriesOf(directory: string): string[] {
  try {
    return readdirSync(directory).map((name) => join(directory, name));
  } catch {
    return [];
  }
}
