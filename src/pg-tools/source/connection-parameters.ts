/**
 * Maps the parameters of connection strings to libpq's, including the names that other drivers and tools use. Case,
 * spaces and underscores are ignored, so `ApplicationName`, `application_name` and `Application Name` are the same.
 */
import { CliError } from '../../base/cli-error.ts';

/**
 * Connection parameters under libpq's names
 * (https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-PARAMKEYWORDS).
 */
export type ConnectionParameters = Readonly<Record<string, string>>;

const SSL_MODES = ['disable', 'allow', 'prefer', 'require', 'verify-ca', 'verify-full'];
/** The libpq parameters that are passed on unchanged. */
const OWN_NAMES = words(
  'host hostaddr port dbname user password passfile service servicefile options application_name connect_timeout ' +
    'target_session_attrs',
  'sslcert sslcertmode sslkey sslpassword sslrootcert sslcrl sslcrldir sslsni sslnegotiation ' +
    'ssl_min_protocol_version ssl_max_protocol_version',
  'channel_binding require_auth requirepeer gssencmode gssdelegation gsslib krbsrvname min_protocol_version',
  'scram_client_key scram_server_key oauth_issuer oauth_client_id oauth_client_secret oauth_scope',
);
/** The environment variables whose names differ from those of their libpq parameters. */
const VARIABLES: Readonly<Record<string, string>> = {
  PGDATABASE: 'dbname',
  PGAPPNAME: 'application_name',
  PGREQUIRESSL: 'ssl',
};
const OTHER_NAMES: Readonly<Record<string, string>> = {
  ...{ server: 'host', database: 'dbname', db: 'dbname', initialcatalog: 'dbname' },
  ...{ username: 'user', userid: 'user', uid: 'user', pwd: 'password', pass: 'password' },
  ...{ timeout: 'connect_timeout', logintimeout: 'connect_timeout', rootcertificate: 'sslrootcert' },
  ...{ kerberosservername: 'krbsrvname', kerberosservicename: 'krbsrvname' },
};
/**
 * Connection string parameters that an import accepts but ignores. They configure an application's connection handling
 * or search path, or something that the import sets itself.
 */
const IGNORED_PARAMETERS = new Set(
  words(
    // Parameters of libpq that the import ignores.
    'fallback_application_name keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout ' +
      'client_encoding sslcompression',
    'load_balance_hosts max_protocol_version sslkeylogfile replication',
    // Parameters that the import ignores, from Prisma, Rails, Django, SQLAlchemy, GORM, pgx, node-postgres, asyncpg and
    // Vercel.
    'schema search_path pgbouncer connection_limit pool_timeout socket_timeout statement_cache_size ' +
      'max_idle_connection_lifetime single_use_connections pool',
    'pool_size max_overflow pool_recycle conn_max_age pool_max_conns pool_min_conns pool_max_conn_lifetime ' +
      'pool_max_conn_idle_time pool_health_check_period max min',
    'prepared_statements prepared_statement_cache_size default_query_exec_mode statement_cache_capacity ' +
      'description_cache_capacity timezone',
    'uselibpqcompat encoding charset keepalive command_timeout query_timeout statement_timeout lock_timeout ' +
      'idle_in_transaction_session_timeout supa workaround async_fallback',
    // Parameters of the pgjdbc driver that the import ignores.
    'current_schema tcp_keep_alive tcp_no_delay prepare_threshold rewrite_batched_inserts stringtype ' +
      'default_row_fetch_size binary_transfer autosave',
    'assume_min_server_version prefer_query_mode prepared_statement_cache_queries ' +
      'prepared_statement_cache_size_mib read_only read_only_mode log_level',
    'logger_level logger_file protocol_version allow_encoding_changes use_unicode character_encoding ' +
      'cleanup_savepoints cancel_signal_timeout ssl_factory',
    'host_recheck_seconds log_unclosed_connections escape_syntax_call_mode hide_unprivileged_objects ' +
      'log_server_error_detail max_result_buffer',
    // Parameters of the Npgsql driver that the import ignores.
    'pooling minimum_pool_size maximum_pool_size min_pool_size max_pool_size connection_idle_lifetime ' +
      'connection_lifetime max_auto_prepare enlist',
    'include_error_detail no_reset_on_close multiplexing persist_security_info integrated_security ' +
      'trust_server_certificate',
  ).map(plain),
);
const SERVER_TYPES: Readonly<Record<string, string>> = {
  ...{ any: 'any', primary: 'primary', master: 'primary', secondary: 'standby', slave: 'standby' },
  ...{ preferprimary: 'any', prefersecondary: 'prefer-standby', preferslave: 'prefer-standby' },
};

/** Returns true if a connection string may have a parameter of this name. */
export function isKnownParameter(name: string): boolean {
  return meaningOf(name) !== undefined;
}

/** Returns the parameter that an environment variable sets, or undefined if libpq does not read it. */
export function parameterOfVariable(variable: string): string | undefined {
  if (Object.hasOwn(VARIABLES, variable)) return VARIABLES[variable];
  const wanted = /^PG([A-Z_]+)$/.exec(variable)?.[1];
  return wanted === undefined ? undefined : ['sslmode', ...OWN_NAMES].find((name) => plain(name) === plain(wanted));
}

/**
 * Normalizes the parameters; later ones override earlier ones. An error names the unsupported parameter, but never
 * includes a value that may be secret.
 */
export function readParameters(given: Iterable<readonly [name: string, value: string]>): ConnectionParameters {
  const parameters: Record<string, string> = {};
  let certificateCheck: string | undefined;
  let ssl: string | undefined;
  for (const [name, value] of given) {
    const meaning = meaningOf(name);
    if (meaning === undefined) {
      throw new CliError(
        `the connection string has the unrecognized parameter ${JSON.stringify(name)}: ` +
          'remove it, or use the equivalent libpq parameter',
        2,
      );
    }
    if (meaning === 'sslidentity') refuseIdentity(name, value);
    else if (meaning === 'sslmode') parameters[meaning] = readSslMode(name, value);
    else if (meaning === 'ssl') ssl = readSsl(name, value);
    else if (meaning === 'sslaccept') certificateCheck = value;
    else if (meaning === 'targetservertype') parameters['target_session_attrs'] = readServerType(name, value);
    else if (meaning !== 'nothing') parameters[meaning] = value;
  }
  if (ssl !== undefined) parameters['sslmode'] ??= ssl;
  if (certificateCheck === 'strict') {
    // Translate Prisma's strict certificate check to libpq's parameters. Prisma trusts the system's certificate
    // authorities by default, and its `sslcert` names a CA file, like libpq's `sslrootcert`.
    parameters['sslmode'] = 'verify-full';
    parameters['sslrootcert'] ??= parameters['sslcert'] ?? 'system';
  }
  if (certificateCheck !== undefined) delete parameters['sslcert'];
  return parameters;
}

function meaningOf(name: string): string | undefined {
  const wanted = plain(name);
  const own = OWN_NAMES.find((each) => plain(each) === wanted);
  if (own !== undefined) return own;
  if (Object.hasOwn(OTHER_NAMES, wanted)) return OTHER_NAMES[wanted];
  if (/^(?:sslmode|ssl|sslaccept|sslidentity|targetservertype)$/.test(wanted)) return wanted;
  return IGNORED_PARAMETERS.has(wanted) ? 'nothing' : undefined;
}

/** Rejects Prisma's `sslidentity`, a file with both the certificate and the key. libpq needs them as two files. */
function refuseIdentity(name: string, value: string): void {
  if (value === '') return;
  throw new CliError(
    `${name} in the connection string is not supported: extract the certificate and key into separate files ` +
      '(openssl pkcs12), and use sslcert and sslkey',
    2,
  );
}

function readSslMode(name: string, value: string): string {
  const wanted = plain(value);
  if (wanted === 'noverify') return 'require';
  const mode = SSL_MODES.find((each) => plain(each) === wanted);
  if (mode !== undefined) return mode;
  throw new CliError(`${name} must be one of ${SSL_MODES.join(', ')}, not ${JSON.stringify(value)}`, 2);
}

/** libpq treats `ssl=true` as `sslmode=require`. Other drivers also accept a mode as the value. */
function readSsl(name: string, value: string): string | undefined {
  if (/^(?:|true|1|yes|on)$/i.test(value)) return 'require';
  return /^(?:false|0|no|off)$/i.test(value) ? undefined : readSslMode(name, value);
}

function readServerType(name: string, value: string): string {
  const attributes = SERVER_TYPES[value.toLowerCase()];
  if (attributes !== undefined) return attributes;
  throw new CliError(`${name} must be one of ${Object.keys(SERVER_TYPES).join(', ')}, not ${JSON.stringify(value)}`, 2);
}

function plain(name: string): string {
  return name.toLowerCase().replace(/[ _-]/g, '');
}

function words(...lines: readonly string[]): string[] {
  return lines.flatMap((line) => line.split(' '));
}
