/** How to change a setting or grant a privilege, in the terms of each provider's documentation. */
import { quoteForShell } from '../../base/format.ts';

export const PROVIDER_NAMES = {
  rds: 'Amazon RDS',
  aurora: 'Amazon Aurora',
  'cloud-sql': 'Google Cloud SQL',
  azure: 'Azure Database for PostgreSQL',
  supabase: 'Supabase',
  neon: 'Neon',
  own: 'a self-managed server',
  other: 'your own server or an unrecognized provider',
} as const;
export type Provider = keyof typeof PROVIDER_NAMES;

export interface Advice {
  readonly enableLogical: string;
  /** `role` is a quoted identifier. */
  readonly grantReplication: (role: string) => string;
  readonly set: (name: string, value: string | number) => string;
  readonly connectDirectly: string;
}

/**
 * An SQL expression for the provider. Each is recognized by a role, function or setting that only it has. A managed
 * service has no superuser for its customers.
 */
export const PROVIDER_SQL = `CASE
  WHEN to_regproc('aurora_version') IS NOT NULL THEN 'aurora'
  WHEN to_regrole('rds_superuser') IS NOT NULL THEN 'rds'
  WHEN to_regrole('cloudsqlsuperuser') IS NOT NULL THEN 'cloud-sql'
  WHEN to_regrole('azure_pg_admin') IS NOT NULL THEN 'azure'
  WHEN to_regrole('supabase_admin') IS NOT NULL THEN 'supabase'
  WHEN current_setting('neon.tenant_id', true) IS NOT NULL THEN 'neon'
  WHEN current_setting('is_superuser')::bool THEN 'own'
  ELSE 'other' END`;

/**
 * An SQL expression for the name of the Patroni cluster that the server belongs to, or null. Patroni keeps a session
 * open, and its command line for Postgres shows it while it is stopped.
 */
export const PATRONI_SQL = `(SELECT setting FROM pg_settings WHERE name = 'cluster_name' AND setting <> '' AND (
  EXISTS (SELECT FROM pg_stat_activity WHERE application_name ~ '^Patroni')
  OR source = 'command line' AND (SELECT source FROM pg_settings WHERE name = 'wal_log_hints') = 'command line'))`;

/** The providers whose documentation names the output plugin test_decoding. */
export const DOCUMENTS_THE_PLUGIN: readonly Provider[] = ['rds', 'aurora', 'cloud-sql'];

const POOLER_HOSTS: readonly (readonly [RegExp, Provider])[] = [
  [/\.pooler\.supabase\.com$/i, 'supabase'],
  [/-pooler\..*\.neon\.tech$/i, 'neon'],
  [/\.proxy-[^.]+\..*rds\.amazonaws\.com$/i, 'rds'],
];

const alterRole = (role: string): string => `ALTER ROLE ${role} WITH REPLICATION;`;

function amazon(group: string): Advice {
  return {
    enableLogical: `in a custom ${group}, set the parameter rds.logical_replication to 1, and reboot the instance`,
    grantReplication: (role) => `as the master user, run: GRANT rds_replication TO ${role};`,
    set: (name, value) =>
      `in a custom ${group}, set ${name} to ${value}` +
      (name === 'max_slot_wal_keep_size' ? '' : ', and reboot the instance'),
    connectDirectly: 'use the endpoint of the writer instance, not that of RDS Proxy',
  };
}

const OWN: Advice = {
  enableLogical: 'as a superuser, run "ALTER SYSTEM SET wal_level = logical;", and restart the server',
  grantReplication: (role) => `as a superuser, run: ${alterRole(role)}`,
  set: (name, value) =>
    `as a superuser, run "ALTER SYSTEM SET ${name} = ${value};", and ` +
    (name === 'max_slot_wal_keep_size' ? '"SELECT pg_reload_conf();"' : 'restart the server'),
  connectDirectly: 'use the host and port of Postgres itself',
};

export const ADVICE: Readonly<Record<Provider, Advice>> = {
  rds: amazon('DB parameter group'),
  aurora: amazon('DB cluster parameter group'),
  'cloud-sql': {
    enableLogical: 'set the database flag cloudsql.logical_decoding to on, which restarts the instance',
    grantReplication: (role) => `as a member of cloudsqlsuperuser, run: ${alterRole(role)}`,
    set: (name, value) => `set the database flag ${name} to ${value}, if the instance offers it`,
    connectDirectly: 'connect to port 5432 of the instance, not to Managed Connection Pooling',
  },
  azure: {
    enableLogical: 'on the "Server parameters" page of the portal, set wal_level to logical, and restart the server',
    grantReplication: (role) => `as the administrator, run: ${alterRole(role)}`,
    set: (name, value) => `on the "Server parameters" page of the portal, set ${name} to ${value}`,
    connectDirectly: 'connect to port 5432, not to the built-in PgBouncer on port 6432',
  },
  supabase: {
    enableLogical: 'Supabase sets wal_level to logical by default: ask its support to restore that',
    grantReplication: (role) =>
      `connect as the user postgres; from Postgres 17 on, that user can instead run: ${alterRole(role)}`,
    set: (name, value) =>
      `run: supabase --experimental postgres-config update --config ${name}=${value}` +
      `${name === 'max_slot_wal_keep_size' ? 'MB' : ''} --project-ref PROJECT_REF`,
    connectDirectly: 'use the "Direct connection" string of the Connect panel, which needs IPv6 or the IPv4 add-on',
  },
  neon: {
    enableLogical: 'in the Neon Console, select Settings, Logical Replication and Enable, which restarts the computes',
    grantReplication: () => 'connect as a role that was created in the Neon Console, CLI or API',
    set: (name) => `Neon manages ${name}: ask its support to change it`,
    connectDirectly: 'remove "-pooler" from the host name',
  },
  own: OWN,
  other: {
    enableLogical: `enable logical replication in your provider's settings; on your own server, ${OWN.enableLogical}`,
    grantReplication: (role) => `as your provider's administrative user, or ${OWN.grantReplication(role)}`,
    set: (name, value) =>
      `set ${name} to ${value} in your provider's settings; on your own server, ${OWN.set(name, value)}`,
    connectDirectly: OWN.connectDirectly,
  },
};

/** Patroni puts some settings on Postgres' command line, where `ALTER SYSTEM` cannot change them. */
export function adviceFor(server: { readonly provider: Provider; readonly patroniCluster: string | null }): Advice {
  const { provider, patroniCluster } = server;
  if (patroniCluster === null || isKnownService(provider)) return ADVICE[provider];
  const cluster = quoteForShell(patroniCluster);
  const set: Advice['set'] = (name, value) =>
    `run "patronictl edit-config ${cluster} --pg ${name}=${value}"` +
    (name === 'max_slot_wal_keep_size' ? '' : `, and "patronictl restart ${cluster}"`);
  return { ...OWN, set, enableLogical: set('wal_level', 'logical') };
}

/** Returns the provider if the host name is that of its connection pooler. */
export function poolerProviderOf(host: string): Provider | undefined {
  return POOLER_HOSTS.find(([pattern]) => pattern.test(host))?.[1];
}

export function isKnownService(provider: Provider): boolean {
  return provider !== 'own' && provider !== 'other';
}
