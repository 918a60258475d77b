/**
 * Finds the Postgres connection strings in a variable's value, and rewrites each in its own form. A URL can be part of
 * a longer value, such as JSON or Java options. A list of keywords (libpq, PDO, Npgsql) must be the whole value.
 */
import { forDriver } from '../../api/client/driver-forms.ts';
import { isOfApplication, withQuery, withSettings } from './url-parameters.ts';

/** What a connection string selects. */
export interface Place {
  readonly host: string;
  readonly port: string;
  readonly user: string;
  readonly password: string;
  readonly database: string;
  /** True if the string names an endpoint in its options. */
  readonly namesEndpoint: boolean;
}

/** Returns the URL that replaces a connection string, or undefined to leave the string. */
export type Redirect = (place: Place) => URL | undefined;

const SCHEMES = String.raw`(?:jdbc:(?:[\w-]+:)*)?(?:postgres(?:ql)?|postgis|pgsql|psql|pgx?\d?|ecto)(?:\+\w+)?`;
const URLS = new RegExp(String.raw`(?<![\w+])(${SCHEMES})://([^\s"]*[^\s"'])`, 'gi');
/** The groups are the login, the hosts, the database and the query. */
const URL_PARTS = /^(?:((?:(?!\?\w+=).)*)@)?([^/?]*)\/?([^?]*)\??(.*)$/;
const LIBPQ_PAIRS = /(\w+)\s*=\s*('(?:[^'\\]|\\.)*'|[^;\s]*)/g;
const NPGSQL_PAIRS = /(\w[\w ]*?)\s*=\s*("[^"]*"|'[^']*'|[^;]*)/g;
const KEYWORDS = /^(?:pgsql:)?\s*[\w ]+=/;
const ENDPOINT = /(?:endpoint|project)(?:=|%3D)ep-/i;
const NPGSQL_MODES: Readonly<Record<string, string>> = { 'verify-ca': 'VerifyCA', 'verify-full': 'VerifyFull' };

export function placesIn(value: string): Place[] {
  const places: Place[] = [];
  rewrite(value, (place) => void places.push(place));
  return places;
}

/** With `keepsParameters`, each string keeps those of its parameters that belong to the application. */
export function rewrite(value: string, redirect: Redirect, keepsParameters = true): string {
  if (KEYWORDS.test(value) && !value.includes('://')) return rewriteKeywords(value, redirect, keepsParameters);
  return value.replace(URLS, (whole, scheme: string, rest: string) => {
    const url = placesOfUrl(rest).map(redirect).find(Boolean);
    if (url === undefined) return whole;
    const copy = /^jdbc:/i.test(scheme) ? forDriver(url.href, 'jdbc') : url.href;
    return withParametersOf(keepsParameters ? whole : `${scheme}:///`, copy);
  });
}

/** Gives the URL `copy` the application's parameters of the URL in `original`, and a scheme that names a driver. */
export function withParametersOf(original: string | undefined, copy: string): string {
  const [, scheme, rest = ''] = new RegExp(URLS.source, 'i').exec(original ?? '') ?? [];
  if (scheme === undefined) return copy;
  const keepsScheme = !/^(?:jdbc:|postgres(?:ql)?$)/i.test(scheme) && !copy.startsWith('jdbc:');
  return withQuery(keepsScheme ? copy.replace(/^\w+/, scheme) : copy, URL_PARTS.exec(rest)?.[4] ?? '');
}

/** Returns the libpq parameters of one of Strata's connection strings. */
export function parametersOf(url: URL): Readonly<Record<string, string>> {
  return {
    host: url.hostname.replace(/^\[|\]$/g, ''),
    port: url.port,
    user: decodeURIComponent(url.username),
    password: decodeURIComponent(url.password),
    dbname: decodeURIComponent(url.pathname.slice(1)),
    ...Object.fromEntries([...url.searchParams].filter(([name]) => /^(options|sslmode|sslrootcert)$/.test(name))),
  };
}

/** The URL class rejects what drivers accept: several hosts, and a password that is not encoded. */
function placesOfUrl(text: string): Place[] {
  const [, login = '', hosts = '', path = '', query] = URL_PARTS.exec(text) ?? [];
  const parameters = new URLSearchParams(query);
  return (parameters.get('host') ?? hosts).split(',').map((address) => {
    const [, host = '', port] = /^\[?(.*?)\]?(?::(\d+))?$/.exec(address)!;
    return {
      host: host.toLowerCase(),
      port: parameters.get('port') ?? port ?? '5432',
      user: parameters.get('user') ?? decode(login.split(':')[0]!),
      password: parameters.get('password') ?? decode(login.split(':').slice(1).join(':')),
      database: parameters.get('dbname') ?? decode(path),
      namesEndpoint: ENDPOINT.test(text),
    };
  });
}

function rewriteKeywords(value: string, redirect: Redirect, keepsParameters: boolean): string {
  const isPdo = value.startsWith('pgsql:');
  const isNpgsql = !isPdo && /(^|;)\s*database\s*=/i.test(value);
  const end = isNpgsql ? ';' : String.raw`;\s`;
  const field = (names: string) =>
    new RegExp(String.raw`(?:^|[:;\s])(?:${names})\s*=\s*(?:'([^']*)'|([^${end}]*))`, 'i')
      .exec(value)
      ?.slice(1)
      .join('');
  // SQL Server's strings have "Server" too, but no "Port".
  const hosts = field('hostaddr') ?? field(field('port') === undefined ? 'host' : 'host|server');
  if (hosts === undefined) return value;
  const rest = {
    user: field('user|username|user id') ?? '',
    password: field('password|pwd') ?? '',
    database: field('dbname|database') ?? '',
  };
  const [url] = hosts.split(',').flatMap((address) => {
    const [, host = '', port = field('port') ?? '5432'] = /^([^:]*):(\d+)$/.exec(address) ?? ['', address];
    return redirect({ host: host.trim().toLowerCase(), port, ...rest, namesEndpoint: ENDPOINT.test(value) }) ?? [];
  });
  if (url === undefined) return value;
  const own = keepsParameters ? [...value.matchAll(isNpgsql ? NPGSQL_PAIRS : LIBPQ_PAIRS)] : [];
  const kept = own.flatMap(([pair, name, text]) => (isOfApplication(name!, text!) ? pair : []));
  const options = own.find(([, name]) => /^options$/i.test(name!))?.[2]?.replace(/^(['"])(.*)\1$/, '$2');
  const parameters = parametersOf(new URL(withSettings(url.href, options ?? '')));
  if (isNpgsql) return [npgsqlText(parameters), ...kept].join(';');
  const quote = (text: string) => (/^[^\s'\\;]+$/.test(text) ? text : `'${text.replace(/['\\]/g, '\\$&')}'`);
  const pairs = [...Object.entries(parameters).map(([name, text]) => `${name}=${quote(text)}`), ...kept];
  return isPdo ? `pgsql:${pairs.join(';')}` : pairs.join(' ');
}

function npgsqlText({ host, port, user, password, dbname, options, sslmode, sslrootcert }: Record<string, string>) {
  const fields = {
    ...{ Host: host, Port: port, Database: dbname, Username: user, Password: password, Options: options },
    ...{ 'SSL Mode': NPGSQL_MODES[sslmode ?? ''] ?? sslmode, 'Root Certificate': sslrootcert },
  };
  const quote = (text: string) => (/[;'"]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text);
  return Object.entries(fields)
    .flatMap(([name, text]) => (text ? `${name}=${quote(text)}` : []))
    .join(';');
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
