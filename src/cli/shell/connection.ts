/** Where the shell connects to, by libpq's names: its environment variables, `-d`, `-h`, `-p`, `-U`, and `\c`. */
import { connect } from 'node:net';
import type { Client, ClientConfig } from 'pg';
import { passwordFromFile } from '../../pg-tools/source/connection-defaults.ts';
import { ExplicitClient } from '../../postgres/explicit-client.ts';
import { encodeCancelRequest } from '../../postgres/wire.ts';

export interface ConnectionTarget {
  readonly host: string;
  readonly port: number;
  readonly user: string;
  readonly database: string;
  readonly password: string | undefined;
  readonly passfile: string | undefined;
  readonly applicationName: string;
  readonly sslMode: string;
  readonly options: string;
}

/** A branch may have to wake first. */
/** As long as the proxy waits for a wake. */
const CONNECT_TIMEOUT_MS = 600_000;
const CANCEL_TIMEOUT_MS = 5_000;
const NO_SSL = 'The server does not support SSL connections';

export function targetFromEnvironment(environment: NodeJS.ProcessEnv): ConnectionTarget {
  const user = environment['PGUSER'] || environment['USER'] || 'postgres';
  return {
    host: environment['PGHOST'] || 'localhost',
    port: Number(environment['PGPORT'] || 5432),
    user,
    database: environment['PGDATABASE'] || user,
    password: environment['PGPASSWORD'],
    passfile: environment['PGPASSFILE'],
    applicationName: environment['PGAPPNAME'] || 'psql',
    sslMode: environment['PGSSLMODE'] || 'prefer',
    options: environment['PGOPTIONS'] ?? '',
  };
}

/** `named`: a database, or a connection string that says of the rest what it has. */
export function withDatabase(target: ConnectionTarget, named: string): ConnectionTarget {
  if (!/^postgres(?:ql)?:\/\//.test(named)) {
    if (named.includes('=')) throw new Error(`a connection string must be a URL (postgresql://…), not "${named}"`);
    return { ...target, database: named };
  }
  const url = new URL(named);
  const { searchParams } = url;
  const user = decodeURIComponent(url.username) || searchParams.get('user') || target.user;
  return {
    ...target,
    host: url.hostname.replace(/^\[|\]$/g, '') || searchParams.get('host') || target.host,
    port: Number(url.port || searchParams.get('port') || target.port),
    user,
    database: decodeURIComponent(url.pathname.slice(1)) || searchParams.get('dbname') || user,
    password: decodeURIComponent(url.password) || searchParams.get('password') || target.password,
    sslMode: searchParams.get('sslmode') ?? target.sslMode,
    options: searchParams.get('options') ?? target.options,
  };
}

export async function openConnection(target: ConnectionTarget): Promise<Client> {
  const { sslMode, host } = target;
  const isLocal = host.startsWith('/');
  const config: ClientConfig = {
    host,
    port: target.port,
    user: target.user,
    database: target.database,
    password: passwordOf(target),
    ...(target.options === '' ? {} : { options: target.options }),
    client_encoding: 'UTF8',
    application_name: target.applicationName,
    connectionTimeoutMillis: CONNECT_TIMEOUT_MS,
    keepAlive: true,
  };
  // As in libpq, only the modes verify-… check the certificate.
  const ssl = { rejectUnauthorized: sslMode.startsWith('verify-') };
  if (isLocal || sslMode === 'disable' || sslMode === 'allow') return tryConnection({ ...config, ssl: false });
  try {
    return await tryConnection({ ...config, ssl });
  } catch (error) {
    if (sslMode !== 'prefer' || !(error instanceof Error) || error.message !== NO_SSL) throw error;
    return tryConnection({ ...config, ssl: false });
  }
}

/** As in libpq, the password file is read only if no password is given. */
export function passwordOf({ password, passfile, host, port, user, database }: ConnectionTarget): string | undefined {
  const parameters = { user, ...(passfile ? { passfile } : {}) };
  return password || passwordFromFile(parameters, { host, port: String(port) }, database);
}

async function tryConnection(config: ClientConfig): Promise<Client> {
  const client = new ExplicitClient(config);
  client.on('error', () => {}); // whoever asks something next is told
  await client.connect();
  return client;
}

/** As libpq tells it. */
export function connectionError(error: unknown, { host, port }: ConnectionTarget): string {
  const { severity, message } = error as { severity?: string; message: string };
  const where = host.startsWith('/') ? `on socket "${host}/.s.PGSQL.${port}"` : `at "${host}", port ${port}`;
  return `connection to server ${where} failed: ${severity === undefined ? '' : `${severity}:  `}${message}`;
}

/** Asks the server to cancel what the client runs. Whether there was something to cancel, the statement's end says. */
export async function cancelStatement(client: Client, { host, port }: ConnectionTarget): Promise<void> {
  const { processID, secretKey } = client as Client & { readonly processID: number; readonly secretKey: number };
  const key = Buffer.alloc(4);
  key.writeInt32BE(secretKey);
  await new Promise<void>((resolve) => {
    const socket = host.startsWith('/') ? connect(`${host}/.s.PGSQL.${port}`) : connect(port, host);
    socket.setTimeout(CANCEL_TIMEOUT_MS, () => socket.destroy());
    socket.on('error', () => {});
    socket.on('close', () => resolve());
    socket.on('connect', () => socket.write(encodeCancelRequest(processID, key)));
    socket.resume();
  });
}
