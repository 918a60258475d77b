/**
 * Strata's only executable. The first argument names a role that the supervisor runs as a child process, or else a CLI
 * command. Each process imports only its own code, to save memory.
 */
import type { ProcessRole } from './api/process-config.ts';
import { hideSecretArguments } from './base/process/process-title.ts';

const ROLES: Readonly<Record<ProcessRole, () => Promise<void>>> = {
  safekeeper: async () => (await import('./safekeeper/main.ts')).runSafekeeperProcess(),
  pageserver: async () => (await import('./pageserver/main.ts')).runPageserverProcess(),
  proxy: async () => (await import('./proxy/main.ts')).runProxyProcess(),
};

const args = process.argv.slice(2);
const [first = ''] = args;
hideSecretArguments(args);
if (isRole(first)) await ROLES[first]();
else if (first === 'private-platform') await (await import('./platform/private/main.ts')).runPrivatePlatform(args[1]);
else if (first === 'scheduled-drill') await (await import('./recovery/drill/scheduled-drill.ts')).runScheduledDrill();
else process.exitCode = await (await import('./command-line.ts')).runCommandLine(args);

function isRole(name: string): name is ProcessRole {
  return Object.hasOwn(ROLES, name);
}
