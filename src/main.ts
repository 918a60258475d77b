/**
 * Strata's only executable. The first argument names a role that the supervisor runs as a child process, or else a CLI
 * command. Each process imports only its own code, to save memory.
 */
import { registerHooks } from 'node:module';
import type { ProcessRole } from './api/process-config.ts';
import { hideSecretArguments } from './base/process/process-title.ts';

/** Matches an import of a file into which tools/bundle-sources.ts has split the built package. */
const CHUNK = /^\.\/chunk-[A-Z\d]{8}\.js$/;
const ROLES: Readonly<Record<ProcessRole, () => Promise<void>>> = {
  safekeeper: async () => (await import('./safekeeper/main.ts')).runSafekeeperProcess(),
  pageserver: async () => (await import('./pageserver/main.ts')).runPageserverProcess(),
  proxy: async () => (await import('./proxy/main.ts')).runProxyProcess(),
};

// A command has hundreds of such imports, and Node's own resolution would take a tenth of its time.
registerHooks({
  resolve: (specifier, context, next) =>
    CHUNK.test(specifier)
      ? { url: new URL(specifier, context.parentURL).href, format: 'module', shortCircuit: true }
      : next(specifier, context),
});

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
