/**
 * The one executable. The first argument names a role that the supervisor runs as a child process, or else a command. Each process loads only
 * its own code, because loaded code takes memory in every process.
 */
import type { ProcessRole } from './api/process-config.ts';

const ROLES: Readonly<Record<ProcessRole, () => Promise<void>>> = {
  safekeeper: async () => (await import('./safekeeper/main.ts')).runSafekeeperProcess(),
  pageserver: async () => (await import('./pageserver/main.ts')).runPageserverProcess(),
  proxy: async () => (await import('./proxy/main.ts')).runProxyProcess(),
};

const args = process.argv.slice(2);
const [first = ''] = args;
// Every user of the machine can read a process's arguments, and one may hold a password. Setting the title overwrites them.
if (args.includes('import')) process.title = 'strata import';
if (isRole(first)) await ROLES[first]();
else if (first === 'private-platform') await (await import('./platform/private/main.ts')).runPrivatePlatform(args[1]);
else process.exitCode = await (await import('./command-line.ts')).runCommandLine(args);

function isRole(name: string): name is ProcessRole {
  return Object.hasOwn(ROLES, name);
}
