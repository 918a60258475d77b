/** The options for the public URL and for single sign-on, which `strata start` and `strata run control` share. */
import { readFileSync } from 'node:fs';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import type { Command } from 'commander';
import { PROJECT_ROLES } from '../../api/access/policy.ts';
import type { GroupRole, SignInConfig } from '../../api/access/sign-in.ts';
import { CliError } from '../../base/cli-error.ts';
import { isLocalUrl } from '../../base/net/addresses.ts';

/**
 * The sign-in options, each with its value's placeholder and its help text. Each can also be set by an environment
 * variable: `STRATA_` followed by the option's name in capitals.
 */
const OPTIONS = {
  'public-url': ['url', 'address at which people reach the console, such as https://strata.example.com:55480'],
  'oidc-issuer': ['url', 'issuer of the OpenID Connect provider; turns on single sign-on'],
  'oidc-client-id': ['id', 'client ID at the provider'],
  'oidc-client-secret-file': ['file', 'file with the client secret; STRATA_OIDC_CLIENT_SECRET can hold it instead'],
  'oidc-scopes': ['names', 'comma-separated scopes to request, by default openid,email,profile'],
  'oidc-groups-claim': ['name', "claim that lists a person's groups, by default groups"],
  'oidc-roles': ['rules', 'comma-separated roles of groups, each GROUP=admin or GROUP=PROJECT:ROLE'],
  'oidc-allowed-groups': ['names', 'comma-separated groups whose members may sign in without getting a role'],
  'oidc-allowed-domains': ['names', 'comma-separated e-mail domains whose people may sign in without getting a role'],
} as const;

type Name = keyof typeof OPTIONS;

/** Matches the Microsoft Entra ID issuer URLs that are not limited to one organization's accounts. */
const ANY_TENANT = /^https:\/\/login\.microsoftonline\.\w+\/(common|organizations|consumers)(\/|$)/i;

export function withSignInOptions(command: Command): Command {
  for (const [name, [value, description]] of Object.entries(OPTIONS)) {
    command.option(`--${name} <${value}>`, `${description} (env: ${variableOf(name)})`);
  }
  return command;
}

/** Validates the options. Returns undefined if none is set. */
export function signInConfig(command: Command, environment: NodeJS.ProcessEnv): SignInConfig | undefined {
  const valueOf = (name: Name): string | undefined => {
    const key = name.replaceAll(/-(\w)/g, (_, letter: string) => letter.toUpperCase());
    return (command.getOptionValue(key) as string | undefined) || environment[variableOf(name)] || undefined;
  };
  const listOf = (name: Name) => (valueOf(name) ?? '').split(',').flatMap((each) => each.trim() || []);
  const [url, issuer, clientId] = [valueOf('public-url'), valueOf('oidc-issuer'), valueOf('oidc-client-id')];
  const publicUrl = url === undefined ? undefined : originOf(url);
  if (issuer === undefined) {
    const stray = (Object.keys(OPTIONS) as Name[]).find((name) => name !== 'public-url' && valueOf(name) !== undefined);
    if (stray !== undefined) throw new CliError(`--${stray} has no effect without --oidc-issuer: set both`, 2);
    return publicUrl === undefined ? undefined : { publicUrl };
  }
  if (publicUrl === undefined || clientId === undefined) {
    throw new CliError(`--oidc-issuer needs --${publicUrl === undefined ? 'public-url' : 'oidc-client-id'}`, 2);
  }
  // Reject the URL of a discovery document. Given such a URL, `openid-client` would not verify the document's issuer.
  if (secureUrl('oidc-issuer', issuer).pathname.includes('/.well-known/')) {
    throw new CliError(`--oidc-issuer ${issuer} is a discovery document: omit "/.well-known/" and what follows`, 2);
  }
  if (ANY_TENANT.test(issuer)) {
    const own = 'https://login.microsoftonline.com/TENANT_ID/v2.0';
    throw new CliError(`--oidc-issuer ${issuer} would accept the accounts of other organizations: use ${own}`, 2);
  }
  const secretFile = valueOf('oidc-client-secret-file');
  const secret = secretFile === undefined ? environment['STRATA_OIDC_CLIENT_SECRET'] : readSecret(secretFile);
  const scopes = valueOf('oidc-scopes') === undefined ? ['email', 'profile'] : listOf('oidc-scopes');
  return {
    publicUrl,
    oidc: {
      issuer,
      clientId,
      clientSecret: secret?.trim() || undefined,
      scopes: [...new Set(['openid', ...scopes])],
      groupsClaim: valueOf('oidc-groups-claim') ?? 'groups',
      roles: listOf('oidc-roles').map(groupRole),
      allowedGroups: listOf('oidc-allowed-groups'),
      allowedDomains: listOf('oidc-allowed-domains').map(domainName),
    },
  };
}

function variableOf(name: string): string {
  return `STRATA_${name.toUpperCase().replaceAll('-', '_')}`;
}

function secureUrl(name: Name, text: string): URL {
  const url = URL.parse(text);
  if (url?.protocol === 'https:' || (url?.protocol === 'http:' && isLocalUrl(url))) return url;
  throw new CliError(`--${name} ${text} must be a URL that begins with https://`, 2);
}

function originOf(text: string): string {
  const { origin, href } = secureUrl('public-url', text);
  if (href === `${origin}/`) return origin;
  throw new CliError(`--public-url must have only a host and a port: use ${origin}`, 2);
}

function groupRole(text: string): GroupRole {
  const [, group, project, name] = /^(.+)=(?:([^=]+):)?(\w+)$/.exec(text) ?? [];
  if (group !== undefined && project === undefined && name === 'admin') return { group, role: name };
  const role = PROJECT_ROLES.find((each) => each === name);
  if (group !== undefined && project !== undefined && role !== undefined) return { group, project, role };
  const forms = `GROUP=admin or GROUP=PROJECT:ROLE, where ROLE is one of ${PROJECT_ROLES.join(', ')}`;
  throw new CliError(`--oidc-roles has the invalid rule "${text}": write ${forms}`, 2);
}

function domainName(text: string): string {
  if (/^[a-z\d-]+(\.[a-z\d-]+)+$/i.test(text)) return text.toLowerCase();
  throw new CliError(`--oidc-allowed-domains has the invalid domain "${text}": write it like example.com`, 2);
}

function readSecret(path: string): string {
  let problem = 'it is empty';
  try {
    const secret = legacyHookDecode(readFileSync(path));
    if (secret.trim() !== '') return secret;
  } catch (error) {
    problem = String((error as NodeJS.ErrnoException).code);
  }
  // The user may have passed the secret instead of a path, so the value is not printed.
  throw new CliError(`could not read the file of --oidc-client-secret-file (${problem}): check its path`, 2);
}
