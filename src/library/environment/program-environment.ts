/**
 * Builds the environment of a program that must reach only a copy of its database. `strata exec`, `strata dev`,
 * rehearsals and the library all use it. Loaders of env files leave a variable that is set, so the variables of those
 * files are set too.
 */
import { StrataError } from '../../base/errors.ts';
import { parametersOf, withParametersOf } from './connection-text.ts';
import { readEnvFiles, readReplaced } from './env-files.ts';
import { KEEP, Redirection } from './redirection.ts';
import type { Variables } from './variable-groups.ts';

/** With these, a program could ask for the connection string of any branch. */
export const PLATFORM_SECRETS = /^STRATA_(API_KEY|STATE|JOIN_TOKEN|OIDC_CLIENT_SECRET)(_FILE)?$/;
/** The libpq variables that select another server, or its login. Those for TLS stay. */
const OTHER_SERVER =
  /^PG(HOSTADDR|SERVICE|SERVICEFILE|SYSCONFDIR|PASSFILE|TARGETSESSIONATTRS|REQUIREPEER|REQUIREAUTH)$/;
const SSL_MODES = ['disable', 'allow', 'prefer', 'require', 'verify-ca', 'verify-full'];

export interface ProgramOptions {
  /** Where the program starts. */
  readonly directory?: string | undefined;
  /** Further variables that hold the application's database. */
  readonly ownNames?: readonly string[];
  /** False if the caller also connects with `url` itself, and must find what the program creates. */
  readonly keepsParameters?: boolean;
}

export function programEnvironment(
  url: string,
  inherited: Variables,
  { directory = process.cwd(), ownNames = [], keepsParameters = true }: ProgramOptions = {},
): Record<string, string | undefined> {
  // A later file overrides an earlier one, and the files of a mode apply only sometimes.
  const rank = (path: string): number => (/[/\\]\.env(\.local)?$/.test(path) ? 1 : 0);
  const files = new Map([...readEnvFiles(directory)].sort(([a], [b]) => rank(a) - rank(b)));
  const sources = [inherited, ...files.values(), ...readReplaced(directory)];
  const redirection = new Redirection(url, sources, ownNames, keepsParameters);
  const inFiles: Variables = Object.assign({}, ...files.values());
  const fromFiles = [...files].flatMap(([path, variables]) => {
    // No value of PGSERVICE stands for "none", and a service takes precedence over the other libpq variables.
    if (variables['PGSERVICE'] && !redirection.keeps('PGSERVICE')) {
      const next = `remove the line, or add PGSERVICE to ${KEEP}`;
      throw new StrataError('conflict', `${path} sets PGSERVICE, which selects another server than the copy: ${next}`);
    }
    return Object.entries(redirection.of(variables));
  });
  // The program loads only some of the files, so one file's engine must not hide the group of another source.
  const loadable = [{}, ...files.values(), inFiles].map((loaded) =>
    redirection.of({ ...loaded, ...inherited }, inFiles),
  );
  const redirected: Variables = Object.assign({}, ...loadable);
  const environment: Record<string, string | undefined> = {
    ...Object.fromEntries(Object.entries(redirection.defaults()).filter(([name]) => !(name in inFiles))),
    ...inherited,
    // A file's value applies only where the environment has none, but a host needs the login that belongs to it.
    ...Object.fromEntries(fromFiles.filter(([name]) => inherited[name] === undefined)),
    ...redirected,
    ...libpqVariables(url, inherited),
    DATABASE_URL: keepsParameters ? withParametersOf(inherited['DATABASE_URL'] ?? inFiles['DATABASE_URL'], url) : url,
  };
  const key = inherited['STRATA_API_KEY'];
  for (const [name, value] of Object.entries({ ...inFiles, ...inherited })) {
    const isSecret =
      PLATFORM_SECRETS.test(name) || (Boolean(key) && value === key && !redirection.keeps('STRATA_API_KEY'));
    if (redirection.keeps(name) || !(isSecret || OTHER_SERVER.test(name))) continue;
    if (name in inFiles) environment[name] = '';
    else delete environment[name];
  }
  return environment;
}

function libpqVariables(url: string, inherited: Variables): Variables {
  const { host, port, user, password, dbname, options = '', sslmode, sslrootcert } = parametersOf(new URL(url));
  // Without a mode, none is set: node-postgres takes libpq's default, `prefer`, as a request to verify the certificate.
  const isStronger = SSL_MODES.indexOf(sslmode ?? '') > SSL_MODES.indexOf(inherited['PGSSLMODE'] ?? '');
  return {
    ...{ PGHOST: host, PGPORT: port, PGUSER: user, PGDATABASE: dbname, PGOPTIONS: options },
    ...(password !== '' && { PGPASSWORD: password }),
    ...(isStronger && { PGSSLMODE: sslmode }),
    ...(sslrootcert !== undefined && { PGSSLROOTCERT: sslrootcert }),
  };
}
