/**
 * The executable of the client package (tools/build-client.ts): the CLI without the server. It and everything that it
 * imports must run on any operating system. `npm run boundaries` checks those imports.
 */
import { packageVersion } from '../base/process/package-version.ts';
import { hideSecretArguments } from '../base/process/process-title.ts';

if (Number.parseInt(process.versions.node) < 26) {
  console.error(`strata: Node ${process.versions.node} is too old: install Node 26 or later`);
  process.exit(1);
}

const args = process.argv.slice(2);
hideSecretArguments(args);
const { runCli } = await import('./program.ts');
process.exitCode = await runCli(args, {
  version: packageVersion(),
  scrub: async ({ platform, ...rest }) =>
    (await import('./client/remote-storage.ts')).scrubRemotely(platform.api, rest),
});
