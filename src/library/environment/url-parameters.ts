/**
 * Carries the application's own parameters, such as `schema`, from a connection string over to that of a copy. The
 * parameters that select a server, verify it or log in to it belong to the original, and are left behind.
 */

/** Matches such a name of any driver, in lower case and without separators. */
const OF_SERVER = new RegExp(
  '^(?:host(?:addr)?|server|port|user(?:name|id)?|uid|pwd|db(?:name)?|database|endpoint|options|service(?:file)?|' +
    '(?:unix)?sock(?:et)?(?:dir|factory.*)?|channelbinding|(?:require|target|loadbalance|cloudsql).*)$|' +
    'pass|secret|token|key|ssl|tls|cert|gss|krb|auth|security|plugin',
);
/** The other words of `options` name an endpoint or a point in time. */
const SETTING = /(?<!\S)(?:-c\s*|--)[\w.-]+=(?:\\.|\S)*/g;

export function isOfApplication(name: string, value: string): boolean {
  // Such a value is the rest of an unencoded password, or another address.
  return !OF_SERVER.test(name.toLowerCase().replace(/[^a-z]/g, '')) && !/@|:\/\//.test(value);
}

/** Adds the application's parameters in `query` to the URL `copy`, as they are written. */
export function withQuery(copy: string, query: string): string {
  const present = new URLSearchParams(/\?(.*)/.exec(copy)?.[1]);
  const kept = query.split('&').filter((pair) => {
    const [name = ''] = new URLSearchParams(pair).keys();
    return name !== '' && !present.has(name) && isOfApplication(name, pair);
  });
  return kept.reduce(append, withSettings(copy, new URLSearchParams(query).get('options') ?? ''));
}

/** Adds the settings in libpq's `options` to those of the URL `copy`. */
export function withSettings(copy: string, options: string): string {
  const present = new URLSearchParams(/\?(.*)/.exec(copy)?.[1]).get('options');
  const settings = options.match(SETTING)?.filter((setting) => !present?.includes(setting)) ?? [];
  if (settings.length === 0) return copy;
  const text = encodeURIComponent(settings.join(' '));
  if (present === null) return append(copy, `options=${text}`);
  return copy.replace(/[?&]options=[^&]*/, (parameter) => `${parameter}%20${text}`);
}

function append(url: string, pair: string): string {
  return `${url}${url.includes('?') ? '&' : '?'}${pair}`;
}
