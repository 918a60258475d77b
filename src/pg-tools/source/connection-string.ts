/**
 * Parses a connection string in the forms that people paste: a libpq, JDBC, SQLAlchemy or Prisma URL, keywords and
 * values, a .NET connection string, or a whole line that contains one (`DATABASE_URL="…"`, `psql …`).
 *
 * An ambiguous string is rejected rather than guessed. An error names the invalid part, but never shows the string,
 * which may contain a password.
 */
import { type ConnectionParameters, isKnownParameter, readParameters } from './connection-parameters.ts';
import { CliError } from '../../base/cli-error.ts';
import { readPsqlLine } from './psql-line.ts';

type Parameters = (readonly [name: string, value: string])[];

const QUOTES = /^(?:"([^"]*)"|'([^']*)'|`([^`]*)`|“([^”]*)”|„([^“”]*)[“”]|‘([^’]*)’|«([^»]*)»|<([^>]*)>)$/;
/**
 * Matches an assignment, such as `DATABASE_URL=`, `export PG_DSN=`, `$env:DATABASE_URL = `, `"url": ` or
 * `spring.datasource.url=`.
 */
const ASSIGNMENT = /^(?:export\s+|set\s+|setx\s+|\$env:)?["']?([A-Za-z_][\w.-]*)["']?\s*[=:]\s*(.*)$/s;
/** Matches the URL schemes for Postgres. Django and PHP have their own, and SQLAlchemy appends the driver's name. */
const POSTGRES_SCHEME =
  /^(?:jdbc:(?:[a-z-]+:)?postgresql:|(?:postgres|postgresql|postgis|pgsql)(?:\+[a-z0-9_]+)?:(?=\/\/))/i;
/**
 * Matches one host of a URL, with an optional port: a name, an IP address, or a socket directory with %2F for its
 * slashes.
 */
const HOST = /^(?:\[[0-9a-f:.%]+\]|[^\s/?#@:[\],]*)(?::\d*)?$/i;

export function readConnectionString(text: string): ConnectionParameters {
  return readParameters(parametersOf(unwrap(text)));
}

/** Returns true if the text seems meant as a connection string, valid or not. Otherwise it may be a file name. */
export function looksLikeConnectionString(text: string): boolean {
  const string = unwrap(text);
  if (/^file:/i.test(string)) return false;
  return (
    /^(?:jdbc:)?[a-z][a-z0-9+.-]*:\/\//i.test(string) ||
    /^jdbc:/i.test(string) ||
    isPsqlLine(string) ||
    hasKeywords(string)
  );
}

function parametersOf(string: string): Parameters {
  if (isPsqlLine(string)) {
    const line = readPsqlLine(string);
    return [
      ...line.parameters,
      ...(line.connection === undefined ? [] : parametersOf(line.connection)),
      ...line.options,
    ];
  }
  const scheme = POSTGRES_SCHEME.exec(string)?.[0];
  if (scheme !== undefined) return readUrl(string.slice(scheme.length));
  const other = /^(?:jdbc:[a-z]+:|[a-z][a-z0-9+.-]*:(?=\/\/))(?:\/\/)?/i.exec(string)?.[0];
  if (other !== undefined) throw new CliError(`the connection string must begin with postgresql://, not ${other}`, 2);
  if (hasKeywords(string))
    return string.includes(';') && !string.includes("'") ? readSemicolons(string) : readKeywords(string);
  throw new CliError(
    'invalid connection string: expected postgresql://user@host:5432/database or "host=… dbname=…"',
    2,
  );
}

/** Strips the quotes, assignments and whitespace that were pasted along with the string. */
function unwrap(text: string): string {
  let string = text.replace(/^[\s\u{feff}\u{200b}]+|[\s\u{200b}]+$/gu, '');
  for (;;) {
    const quoted = QUOTES.exec(string.replace(/[,;]$/, ''));
    const inner = quoted?.slice(1).find((each) => each !== undefined);
    const assignment = ASSIGNMENT.exec(string);
    const [, name = '', value = ''] = assignment ?? [];
    if (inner !== undefined) {
      string = inner.trim();
    } else if (assignment !== null && !/^jdbc$/i.test(name) && !isKnownParameter(name) && isWhole(value)) {
      string = value;
    } else {
      // Rejoin a URL that a terminal or an email broke into lines.
      return /^[a-z][\w+.:-]*:\/\//i.test(string) ? string.replace(/\s*[\r\n]+\s*/g, '').replace(/;$/, '') : string;
    }
  }
}

/** Returns true if the value of an assignment is itself a complete connection string. */
function isWhole(value: string): boolean {
  const inner = value.replace(/^["'`“‘]/, '');
  return /^(?:jdbc:|[a-z][a-z0-9+.-]*:\/\/)/i.test(inner) || hasKeywords(inner);
}

function isPsqlLine(string: string): boolean {
  const prefix = /(?:\$\s+)?(?:PG[A-Z_]+=\S+\s+)*/;
  const program = /(?:\S*\/)?(?:psql|pg_dump|pgcli|pg_restore|pg_isready)(?:\.exe)?(?:\s|$)/;
  return new RegExp(`^${prefix.source}${program.source}`).test(string);
}

function hasKeywords(string: string): boolean {
  const name = /^([A-Za-z_][\w -]*?)\s*=/.exec(string)?.[1];
  return name !== undefined && isKnownParameter(name);
}

/** Parses the part of a URL after `postgresql:`. JDBC also allows `jdbc:postgresql:database`. */
function readUrl(rest: string): Parameters {
  if (!rest.startsWith('//')) return [['dbname', decode(rest.replace(/^\//, ''), 'the database')]];
  const text = rest.slice(2);
  // Find the @ that ends the optional `user:password@` prefix. The user and password may themselves contain @. So first
  // try to parse the whole text as an address, and then the text after each @ in turn.
  const ends = [-1, ...[...text.matchAll(/@/g)].map(({ index }) => index)];
  let wrong = '';
  for (const end of ends) {
    const address = readAddress(text.slice(end + 1));
    if (typeof address !== 'string') return [...(end < 0 ? [] : readUser(text.slice(0, end))), ...address];
    wrong = address;
  }
  throw new CliError(`invalid connection string: ${wrong}`, 2);
}

function readUser(text: string): Parameters {
  const colon = text.indexOf(':');
  const user = colon < 0 ? text : text.slice(0, colon);
  const password = colon < 0 ? '' : text.slice(colon + 1);
  if (/^(?:\*+|•+|[[<{(]?your[-_ ]?password[\]>})]?|\[password\]|<password>)$/i.test(password)) {
    throw new CliError(
      'the password in the connection string is a placeholder: replace it with the real password, or use PGPASSWORD',
      2,
    );
  }
  return [
    ...(user === '' ? [] : [['user', decode(user, 'the user')] as const]),
    ...(password === '' ? [] : [['password', decode(password, 'the password')] as const]),
  ];
}

/** Parses `host:port,…/database?name=value&…`. Returns an error message if it is invalid. */
function readAddress(text: string): Parameters | string {
  const [, hosts = '', path = '', query = ''] = /^([^/?]*)(?:\/([^?]*))?(?:\?(.*))?$/s.exec(text) ?? [];
  const each = hosts.split(',');
  if (!each.every((host) => HOST.test(host))) {
    const isIpv6 = /^[0-9a-f:.]*:[0-9a-f:.]*:[0-9a-f:.]*$/i.test(hosts);
    return isIpv6 ? `an IPv6 address must be in brackets: [${hosts}]` : 'the host or port is malformed';
  }
  if (/[/@#]/.test(path)) return 'the database name contains /, @ or #: write them as %2F, %40 and %23';
  const parameters: Parameters = [];
  for (const part of query.replace(/#$/, '').split('&')) {
    if (part === '') continue;
    const equals = part.indexOf('=');
    const name = equals < 0 ? part : part.slice(0, equals);
    if (!isKnownParameter(name)) {
      if (!/^[\w.-]{1,40}=/.test(part))
        return `expected name=value after ${parameters.at(-1)?.[0] ?? '?'}: write & as %26`;
      // If the text contains an @, the supposed parameter name could be part of the password, so the error must not
      // quote it.
      const what = text.includes('@')
        ? 'an unrecognized parameter'
        : `the unrecognized parameter ${JSON.stringify(name)}`;
      throw new CliError(`the connection string has ${what}: remove it, or write @ as %40`, 2);
    }
    parameters.push([name, decode(equals < 0 ? '' : part.slice(equals + 1), name)]);
  }
  const names = each.map((host) => decode(host.replace(/:\d*$/, '').replace(/^\[(.*)\]$/, '$1'), 'the host'));
  const ports = each.map((host) => /:(\d*)$/.exec(host.replace(/^\[.*\]/, ''))?.[1] ?? '');
  return [
    ...(names.every((name) => name === '') ? [] : [['host', names.join(',')] as const]),
    ...(ports.every((port) => port === '') ? [] : [['port', ports.join(',')] as const]),
    ...(path === '' ? [] : [['dbname', decode(path, 'the database')] as const]),
    ...parameters,
  ];
}

/**
 * Percent-decodes a part of a URL. Text without any valid escape is taken literally. Text that mixes escapes with
 * unencoded special characters is ambiguous, and is rejected.
 */
function decode(text: string, what: string): string {
  if (!/%[0-9a-f]{2}/i.test(text)) return text;
  const isPassword = what === 'the password';
  try {
    if (!isPassword || !/[@/?#]/.test(text)) return decodeURIComponent(text);
  } catch {
    // Percent-decoding failed because of a lone %, or escapes that are not valid UTF-8. Continue to the error below,
    // which rejects the connection string as ambiguous.
  }
  throw new CliError(
    `${what} in the connection string is ambiguous, because only some of its special characters are ` +
      'percent-encoded: write % as %25, @ as %40, / as %2F, ' +
      `? as %3F and # as %23${isPassword ? ', or use PGPASSWORD' : ''}`,
    2,
  );
}

/** Parses `name=value name = 'a value'`, like conninfo_parse in src/interfaces/libpq/fe-connect.c. */
function readKeywords(string: string): Parameters {
  const parameters: Parameters = [];
  const pattern =
    /\s*([A-Za-z_][\w-]*)\s*=\s*(?:'((?:[^'\\]|\\.)*)'(?=\s|$)|((?:[^\s'\\]|\\.)(?:[^\s\\]|\\.)*|(?=\s|$)))/sy;
  while (pattern.lastIndex < string.length && string.slice(pattern.lastIndex).trim() !== '') {
    const match = pattern.exec(string);
    if (match === null) {
      const before = parameters.at(-1)?.[0];
      const where =
        before === undefined ? 'expected name=value at the start' : `expected name=value after the value of ${before}`;
      throw new CliError(
        `invalid connection string: ${where}; put a value that contains spaces or quotes in single quotes, ` +
          `with \\' for a quote`,
        2,
      );
    }
    parameters.push([match[1]!, (match[2] ?? match[3] ?? '').replace(/\\(.)/gs, '$1')]);
  }
  return parameters;
}

/** Parses a .NET connection string: `Host=…;Username=…;Password="…"`. */
function readSemicolons(string: string): Parameters {
  const parameters: Parameters = [];
  const pattern = /\s*([A-Za-z][\w -]*?)\s*=\s*(?:"((?:[^"]|"")*)"|([^;]*))\s*(?:;\s*|$)/sy;
  while (pattern.lastIndex < string.length) {
    const match = pattern.exec(string);
    if (match === null) {
      throw new CliError(`invalid connection string: syntax error after ${parameters.at(-1)?.[0] ?? 'the start'}`, 2);
    }
    parameters.push([match[1]!, match[2]?.replaceAll('""', '"') ?? match[3]!.trim()]);
  }
  return parameters;
}
