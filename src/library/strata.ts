/**
 * The entry point of the package. Everything that it exports is public API (docs/reference/library.md).
 *
 * It runs in the user's process, so it and its imports must work as CommonJS, and on any operating system.
 */
import { StrataError } from '../base/errors.ts';
import { HttpClient } from './broker/api.ts';
import { Broker } from './broker/broker.ts';
import { findTestProject } from './broker/project.ts';
import { strataOf } from './client.ts';
import type { ConnectOptions, StartOptions, Strata } from './contract.ts';
import { programEnvironment } from './environment/program-environment.ts';
import { BOOLEAN, checkOptions, PG_VERSION, TEXT } from './options.ts';
import { joinPrivatePlatform } from './private-platform.ts';
import { apiOrigin, sharedHost } from './shared-platform.ts';

export type * from './contract.ts';
export { leaseForTest, vitestFixture, withLease } from './fixtures.ts';

const PRIVATE_POOL_SIZE = 4;

/**
 * Starts a private test platform, or joins the one that already runs in the data directory. The platform stops after
 * the last process that uses it has exited. Requires Linux.
 */
export async function startStrata(options: StartOptions = {}): Promise<Strata> {
  checkOptions('startStrata', options, { dataDir: TEXT, pgVersion: PG_VERSION, pgBinDir: TEXT });
  return strataOf((await joinPrivatePlatform(options)).session, PRIVATE_POOL_SIZE);
}

/**
 * Returns a copy of `process.env` for a program that must reach only the database at `url`, such as a lease. It has
 * the variables that `strata exec` sets.
 */
export function environmentFor(url: string): Record<string, string | undefined> {
  if (typeof url !== 'string' || !/^postgres(ql)?:/.test(url) || !URL.canParse(url)) {
    throw new StrataError('bad-request', 'environmentFor needs a connection string: pass the url of a lease');
  }
  return programEnvironment(url, process.env, { keepsParameters: false });
}

/** Connects to a running platform or cluster, from any operating system. */
export async function connectStrata(options: ConnectOptions = {}): Promise<Strata> {
  const rules = { url: TEXT, key: TEXT, project: TEXT, role: TEXT, acceptMixedMoments: BOOLEAN };
  checkOptions('connectStrata', options, rules);
  const { url = process.env['STRATA_API_URL'], key = process.env['STRATA_API_KEY'] } = options;
  if (!url) throw new StrataError('bad-request', 'connectStrata needs an address: pass "url" or set STRATA_API_URL');
  if (!key) throw new StrataError('bad-request', 'connectStrata needs an API key: pass "key" or set STRATA_API_KEY');
  if (/[^!-~]/.test(key.trim())) {
    throw new StrataError('bad-request', 'the API key contains a space or another invalid character: copy it again');
  }
  const origin = apiOrigin(url);
  const api = new HttpClient(origin, key.trim());
  const projectId = await findTestProject(api, options.project);
  const broker = new Broker(api, projectId, {
    ...sharedHost(api, projectId, process.env, options.role),
    ...(options.acceptMixedMoments && { acceptance: { accept_mixed_moments: true } }),
  });
  // By default, start no spare test databases in advance. Test runners kill their workers without notice, so the spares
  // could not be deleted, and their branches would remain until they expire.
  return strataOf({ ...broker.openSession(), close: () => broker.close() }, 0);
}
