/**
 * The test library's behaviour on a shared platform: an existing Strata installation that it reaches by URL, rather
 * than one that it starts itself.
 */
import { isIP } from 'node:net';
import { type TrustingClient, verifiedUri } from '../api/client/verified-uri.ts';
import type { Database } from '../api/v2/databases.ts';
import { StrataError } from '../base/errors.ts';
import { quoteForShell } from '../base/format.ts';
import { isLoopback } from '../base/net/addresses.ts';
import type { BrokerHost } from './broker/session.ts';

export function apiOrigin(text: string): string {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url === undefined || !/^https?:$/.test(url.protocol) || !/^\/(api\/v2\/?)?$/.test(url.pathname)) {
    throw new StrataError('bad-request', 'the URL must be that of the Strata API, in the form https://HOST:PORT');
  }
  if (url.protocol === 'https:' || isLocal(url)) return url.origin;
  throw new StrataError('bad-request', `the API key would be sent to ${url.hostname} unencrypted: use https://`);
}

export function sharedHost(
  client: TrustingClient & { readonly origin: string },
  projectId: string,
  environment: NodeJS.ProcessEnv,
  role: string | undefined,
  defaultRoleOf = onlyApplicationRole,
): BrokerHost {
  const api = new URL(client.origin);
  // An endpoint's loopback address is unreachable from another machine or through a container's published port, so
  // clients there must connect to the API's host instead. The platform is assumed to be on this machine only if this is
  // Linux and the API uses plain HTTP.
  const isSameHost = api.protocol === 'http:' && process.platform === 'linux';
  return {
    clientHost: (url) => (isSameHost || !isLocal(new URL(url)) ? undefined : hostOf(api)),
    roleOf: (database) => role ?? defaultRoleOf(database),
    verified: (url) => verifiedUri(client, url, environment),
    describeKept({ name, url }) {
      // Omit the password: test output is often public, and the template's other leases accept the same password.
      const shown = Object.assign(new URL(url), { password: '' });
      const option = role === undefined ? '' : ` --role ${quoteForShell(role)}`;
      const command = `npx --no -- strata connection-string ${name} --project ${projectId}${option}`;
      return `  ${shown.href}\nTo get the password, run:\n  ${command}`;
    },
  };
}

/** A test must meet the row-level security on which the application of a followed source relies. */
function onlyApplicationRole({ name, login_role: owner, application_roles: roles }: Database): string | undefined {
  if (roles === undefined || roles.length === 1) return roles?.[0];
  const choices = roles.length === 0 ? '' : ` (${roles.join(', ')})`;
  const problem = `database ${name} uses row-level security, which the role ${owner} bypasses`;
  throw new StrataError('bad-request', `${problem}: pass the application's role to connectStrata as "role"${choices}`);
}

function isLocal(url: URL): boolean {
  return url.hostname === 'localhost' || (isIP(hostOf(url)) !== 0 && isLoopback(hostOf(url)));
}

function hostOf(url: URL): string {
  return url.hostname.replace(/^\[|\]$/g, '');
}
