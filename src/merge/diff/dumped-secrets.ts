/**
 * Replaces the secrets in pg_dump's output with the placeholders that the object diff uses. Any option of a
 * foreign-data wrapper may be secret, so all are redacted except those known to be safe.
 */
import { embedsPassword } from '../../postgres/auth/stored-secrets.ts';
import { isOpenInMapping, placeholderOf } from './secrets.ts';

/**
 * The options that are not secret, copied from pg-delta (extract/sensitive-options.js), which does not export the list.
 */
const OPEN_OPTIONS: ReadonlySet<string> = new Set(
  `host hostaddr port dbname user sslmode sslcompression sslcert sslkey sslrootcert sslcrl sslcrldir sslsni
  requirepeer krbsrvname gsslib sspi gssencmode gssdelegation channel_binding target_session_attrs service
  application_name fallback_application_name connect_timeout client_encoding options keepalives keepalives_idle
  keepalives_interval keepalives_count tcp_user_timeout replication load_balance_hosts use_remote_estimate
  fdw_startup_cost fdw_tuple_cost fetch_size batch_size async_capable analyze_sampling parallel_commit parallel_abort
  password_required extensions updatable truncatable schema_name table_name column_name schema database table format
  header delimiter quote escape encoding compression filename program null force_not_null force_null region endpoint
  bucket prefix location project_id dataset_id dataset workspace organization api_version`.split(/\s+/),
);

/** Matches the statements that can contain secrets. pg_dump sets a foreign column's options with ALTER. */
const HAS_SECRETS = /^(?:CREATE|ALTER) (FOREIGN DATA WRAPPER|SERVER|USER MAPPING|FOREIGN TABLE) /;
/** Matches a string, a quoted name or a word. pg_dump doubles the quotes in a string, even in an E'' string. */
const TOKEN = /E?(?:'[^']*')+|(?:"[^"]*")+|\w+/g;

/**
 * Redacts the secrets in the OPTIONS clause of one pg_dump statement. A value for which `isPlain` returns true is kept,
 * whatever the name of its option.
 */
export function withoutSecrets(statement: string, isPlain = (_value: string): boolean => false): string {
  const [, kind] = HAS_SECRETS.exec(statement) ?? [];
  if (kind === undefined) return statement;
  let previous = '';
  let isInOptions = false;
  return statement.replaceAll(TOKEN, (token) => {
    const name = previous;
    previous = token;
    isInOptions ||= token === 'OPTIONS';
    if (!token.endsWith("'")) return token;
    const option = name.replace(/^"(.*)"$/s, '$1');
    const isOpen = kind === 'USER MAPPING' ? isOpenInMapping(option) : OPEN_OPTIONS.has(option.toLowerCase());
    return !isInOptions || isPlain(token.slice(1, -1)) || (isOpen && !embedsPassword(token))
      ? token
      : `'${placeholderOf(option)}'`;
  });
}
