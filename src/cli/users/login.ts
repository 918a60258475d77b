/** `strata login`, `logout` and `whoami`: manage the personal key with which commands call a shared platform. */
import { readFileSync } from 'node:fs';
import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { Command } from 'commander';
import type { Session } from '../../api/access/sign-in.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields } from '../../base/format.ts';
import { isLocalUrl } from '../../base/net/addresses.ts';
import { packageVersion } from '../../base/process/package-version.ts';
import { type Ask, terminalAsk } from '../client/ask.ts';
import {
  type CliContext,
  type CommonOptions,
  openPlatform,
  outputOption,
  platformCommand,
  show,
} from '../client/context.ts';
import { listProjects } from '../client/entities.ts';
import { helpText } from '../client/help.ts';
import { loginApi, type PlatformClient, settingBeforeLogin } from '../client/platform.ts';
import { loginPath, prepareLogin, readLogin, removeLogin, writeLogin } from '../client/saved-login.ts';
import { callSignIn, trustedRoot } from './sign-in-client.ts';

const POLL_INTERVAL_MS = 1000;
/** The error codes after which a login keeps waiting for its approval. */
const TRANSIENT = new Set(['NOT_RUNNING', 'UNAVAILABLE', 'TOO_MANY_REQUESTS']);

interface LoginOptions extends CommonOptions {
  readonly caFile?: string;
  readonly fingerprint?: string;
}

export function loginCommand(context: CliContext, ask: () => Ask = terminalAsk): Command {
  const { environment } = context;
  const examples = ['strata login https://strata.example.com:55480', "strata login 'https://…/#invitation=…'"];
  return new Command('login')
    .description('sign in to a shared platform, and store a personal key that later commands use')
    .argument('<url>', 'address of the console, to approve the login in a browser; or an invitation link')
    .option('--ca-file <file>', 'trust the certificate authority in this PEM file, such as a copy of tls/cert.pem')
    .option(
      '--fingerprint <sha256>',
      "trust the platform's own root certificate if it has this fingerprint; an invitation link contains it",
    )
    .addOption(outputOption())
    .addHelpText('after', helpText({ examples }))
    .action(async (text: string, options: LoginOptions) => {
      const { origin, hash } = loginUrl(text);
      const link = new URLSearchParams(hash.slice(1));
      const previous = readLogin(environment);
      const fingerprint = options.fingerprint ?? link.get('ca') ?? undefined;
      const known = previous?.url === origin && fingerprint === undefined ? previous.ca : undefined;
      const ca = readAuthority(options.caFile) ?? known ?? (await trustedRoot(origin, fingerprint, ask()));
      prepareLogin(environment);
      const code = link.get('invitation');
      const host =
        hostname()
          .replaceAll(/[^\w.-]/g, '-')
          .slice(0, 64) || 'unknown';
      const session =
        code === null
          ? await approveInBrowser(context, origin, ca, host)
          : await callSignIn(origin, { ca }, '/console/invitation/accept', { code, host });
      const login = { url: origin, key: session.key, key_id: session.id, ca };
      writeLogin(environment, login);
      // Revoke the API key of the previous login, which the new login has overwritten. Ignore a failure, because that
      // key expires anyway.
      if (previous?.url === origin) await revoke(loginApi({ ...previous, ca }), previous.key_id).catch(() => {});
      const api = loginApi(login);
      const { name } = await api.request('GET /users/me');
      show(context, options, { url: origin, name }, () => `logged in to ${origin} as ${name}`);
      if (api.mismatch !== undefined) context.printError(`note: ${api.mismatch.advice}`);
      const setting = settingBeforeLogin(context) ?? ['STRATA_API_KEY'].find((variable) => environment[variable]);
      if (setting !== undefined) context.printError(`note: here, commands use ${setting} instead of this login`);
    });
}

export function logoutCommand(context: CliContext): Command {
  return new Command('logout')
    .description('revoke the key that "strata login" stored, and delete it from this machine')
    .addOption(outputOption())
    .addHelpText('after', helpText('logout'))
    .action(async (options: CommonOptions) => {
      const login = readLogin(context.environment);
      if (login === undefined) return show(context, options, { was_logged_in: false }, () => 'not logged in');
      removeLogin(context.environment);
      await revoke(loginApi(login), login.key_id).catch((cause: CliError) => {
        if (cause.code === 'UNAUTHORIZED') return;
        const problem = `deleted the login, but could not revoke its key ${login.key_id} (${cause.message})`;
        throw new CliError(`${problem}: revoke it in the console, or with "strata api-keys revoke"`, 1, { cause });
      });
      show(context, options, { was_logged_in: true, url: login.url }, () => `logged out of ${login.url}`);
    });
}

export function whoamiCommand(context: CliContext): Command {
  return platformCommand('whoami', 'show the platform, user and roles that commands use', 'whoami').action(
    async (options: CommonOptions) => {
      const { api, dataDirectory } = openPlatform(context, options);
      const [{ name }, { principal }, projects] = await Promise.all([
        api.request('GET /users/me'),
        api.request('GET /users/me/access'),
        listProjects(api),
      ]);
      const stored = dataDirectory === undefined ? loginPath(context.environment) : `${dataDirectory}/api-key`;
      const source = dataDirectory === undefined && !api.isLogin ? 'STRATA_API_KEY' : stored;
      const roles = projects.map((project) => `${principal.projects[project.id]} of ${project.name}`);
      const limits = [
        principal.scope === 'all' ? [] : `scope ${principal.scope}`,
        principal.project_id === undefined ? [] : `project ${principal.project_id}`,
        principal.sandbox_branch_id === undefined ? [] : `sandbox of ${principal.sandbox_branch_id}`,
      ].flat();
      const user = principal.user_id === undefined ? null : name;
      const versions = { client_version: packageVersion(), platform_version: api.release };
      show(context, options, { url: api.origin, name: user, key_source: source, ...principal, ...versions }, () =>
        formatFields([
          ['platform', api.origin],
          ['user', user ?? 'none (the key has no owner)'],
          [limits.length === 0 ? 'roles' : "owner's roles", principal.is_admin ? 'admin' : roles.join(', ') || 'none'],
          ['key', `${principal.key_id}, from ${source}`],
          ...(limits.length === 0 ? [] : [['key limits', limits.join(', ')] as const]),
          ['releases', `client ${versions.client_version}, platform ${api.release ?? 'unknown'}`],
        ]),
      );
      if (api.mismatch === undefined || options.output === 'json') return;
      context.printError(`to install the platform's client, run:\n${api.installCommand}`);
    },
  );
}

/** Parses the URL to log in to. Error messages do not quote `text`, because it may be a secret link. */
function loginUrl(text: string): URL {
  const url = URL.parse(text.includes('://') ? text : `https://${text}`);
  if (url === null || !['http:', 'https:'].includes(url.protocol)) {
    throw new CliError('the address must have the form https://HOST:PORT, or be an invitation link', 2);
  }
  if (url.protocol === 'https:' || isLocalUrl(url)) return url;
  throw new CliError(`the login would be sent to ${url.hostname} unencrypted: use https://`, 2);
}

function readAuthority(path: string | undefined): string | undefined {
  if (path === undefined) return undefined;
  const certificates = legacyHookDecode(readFileSync(path)).match(
    /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g,
  );
  if (certificates !== null) return certificates.join('\n');
  throw new CliError(`--ca-file ${path} contains no certificate in PEM format: use a copy of tls/cert.pem`, 2);
}

async function approveInBrowser(
  context: CliContext,
  origin: string,
  ca: string | undefined,
  host: string,
): Promise<Session> {
  const login = await callSignIn(origin, { ca }, '/console/login', { host });
  context.printError(`Open ${origin}${login.path} in a browser, and confirm the code ${login.user_code}.`);
  for (const untilMs = context.now() + login.expires_in * 1000; context.now() < untilMs;) {
    await sleep(POLL_INTERVAL_MS);
    try {
      const { id, key } = await callSignIn(origin, { ca }, '/console/login/poll', { device_code: login.device_code });
      if (id !== undefined && key !== undefined) return { id, key };
    } catch (error) {
      if (!TRANSIENT.has((error as CliError).code ?? '')) throw error;
    }
  }
  throw new CliError('the login was not approved in time: run "strata login" again', 1, { code: 'TIMEOUT' });
}

function revoke(api: PlatformClient, keyId: number): Promise<unknown> {
  return api.request('DELETE /api_keys/:key', { key: String(keyId) });
}
