/** Recognizes the credentials for other servers that Postgres stores in options, connection strings and SQL text. */
import { unescape } from 'node:querystring';

/**
 * Matches the name of an option that holds a credential. Like `EMBEDDED_PASSWORD`, it is valid as a regular expression
 * in both SQL and JavaScript.
 */
export const SECRET_NAME = 'pass(word|wd|phrase)(?!_required)|pwd|secret|token|credential|(api|access|private)_?key';
/** Matches text that contains a password: `password=…`, `PASSWORD '…'`, or a URI with `user:password@`. */
export const EMBEDDED_PASSWORD = `(password|pwd)\\s*[=']|://[^/@\\s]*:[^/@\\s]*@`;

/** Matches one `keyword=value` of a libpq connection string (conninfo_parse in fe-connect.c). */
const PARAMETER = /([^\s=]+)\s*=\s*(?:'(?:\\.|[^'\\])*'|(?:\\.|[^\s\\])*)/gs;
const PASSWORD_KEYWORD = /^(?:(?:ssl)?password|oauth_client_secret|scram_(?:client|server)_key)$/;

export function embedsPassword(text: string): boolean {
  return new RegExp(EMBEDDED_PASSWORD, 'i').test(text);
}

/** Removes the passwords from a libpq connection string or URI. A string without passwords is returned unchanged. */
export function withoutPasswords(connection: string): string {
  if (!/^postgres(?:ql)?:\/\//.test(connection)) {
    const all = [...connection.matchAll(PARAMETER)];
    const kept = all.filter(([, keyword]) => !PASSWORD_KEYWORD.test(keyword!));
    return kept.length === all.length ? connection : kept.map(([parameter]) => parameter).join(' ');
  }
  const [address, ...query] = connection.replace(/^(\w+:\/\/[^:@/]*):[^@/]*@/, '$1@').split('?');
  const kept = query
    .join('?')
    .split('&')
    .filter((parameter) => parameter !== '' && !PASSWORD_KEYWORD.test(unescape(parameter.split('=')[0]!)));
  return kept.length === 0 ? address! : `${address}?${kept.join('&')}`;
}
