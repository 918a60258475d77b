/**
 * Reads what a platform holds. The release that wrote a sample gives its description, and the test expects the same of
 * the present code. This file therefore uses only requests that every release understands.
 */
import { createHash } from 'node:crypto';
import { Client } from 'pg';
import { waitUntil, withoutVerification } from '../harness/platform.ts';

export interface Description {
  /** The responses of the API by path, without the fields that change by themselves. */
  readonly responses: Readonly<Record<string, unknown>>;
  /** Every database of every branch. `url` is the release's connection string, without the port. */
  readonly databases: readonly (Place & {
    readonly isDefault: boolean;
    readonly url: string;
    readonly tables: Tables;
  })[];
  /** The default branch of the first project, at a time before its last change. */
  readonly past: Place & { readonly time: string; readonly tables: Tables };
  readonly snapshots: readonly (Place & { readonly id: string; readonly tables: Tables })[];
}

export interface Place {
  readonly project: string;
  readonly branch: string;
  readonly database: string;
  readonly role: string;
}

/** For each table, its columns, its number of rows and a hash of the rows. For each sequence, its last value. */
export type Tables = Readonly<Record<string, string>>;

export interface Addresses {
  readonly httpPort: number;
  readonly pgPort: number;
  readonly apiKey: string;
}

const OF_USERS = `schemaname !~ '^(pg_|strata|information_schema)' ORDER BY 1`;
const TABLES = `SELECT format('%I.%I', schemaname, tablename) FROM pg_tables WHERE ${OF_USERS}`;
const SEQUENCES = `SELECT format('%I.%I', schemaname, sequencename), last_value FROM pg_sequences WHERE ${OF_USERS}`;

export async function request<T>(platform: Addresses, method: string, path: string, body?: unknown): Promise<T> {
  const response = await fetch(`http://127.0.0.1:${platform.httpPort}/api/v2${path}`, {
    method,
    headers: {
      authorization: `Bearer ${platform.apiKey}`,
      ...(body !== undefined && { 'content-type': 'application/json' }),
    },
    ...(body !== undefined && { body: JSON.stringify(body) }),
  });
  const text = await response.text();
  if (!response.ok) throw Object.assign(new Error(`${method} ${path}: ${text}`), { status: response.status });
  return JSON.parse(text) as T;
}

export function withPort(url: string, port: number | ''): string {
  return Object.assign(new URL(url), { port: String(port) }).href;
}

/** Returns the connection string that the platform gives now. Creates an endpoint if the branch has none. */
export async function urlOf(platform: Addresses, { project, branch, database, role }: Place): Promise<string> {
  const path = `/projects/${project}`;
  const { endpoints } = await request<{ endpoints: [] }>(platform, 'GET', `${path}/branches/${branch}/endpoints`);
  if (endpoints.length === 0)
    await request(platform, 'POST', `${path}/endpoints`, { endpoint: { branch_id: branch, type: 'read_write' } });
  const query = new URLSearchParams({ branch_id: branch, database_name: database, role_name: role, pooled: 'false' });
  return (await request<{ uri: string }>(platform, 'GET', `${path}/connection_uri?${query.toString()}`)).uri;
}

export async function readTables(url: string): Promise<Tables> {
  const client = new Client({ connectionString: withoutVerification(url) });
  await client.connect();
  const query = (text: string) =>
    client.query<string[]>({ text, rowMode: 'array', types: { getTypeParser: () => String } });
  try {
    const tables: Record<string, string> = {};
    await query('SET strata.scatter = on');
    for (const [name = '', value] of (await query(SEQUENCES)).rows) tables[name] = `last value ${value}`;
    for (const [name = ''] of (await query(TABLES)).rows) {
      const { rows, fields } = await query(`SELECT * FROM ${name}`);
      const lines = rows.map((row) => JSON.stringify(row)).toSorted();
      const hash = createHash('sha256').update(lines.join('\n')).digest('hex').slice(0, 16);
      tables[name] = `(${fields.map((field) => field.name).join(', ')}) ${rows.length} rows ${hash}`;
    }
    return tables;
  } finally {
    await client.end();
  }
}

/** Returns the same database in a new child, which starts at `time` or else at the present. */
export async function createChild(platform: Addresses, place: Place, time?: string): Promise<Place> {
  return create(platform, place, 'branches', { branch: { parent_id: place.branch, parent_timestamp: time } });
}

export async function restoreSnapshot(platform: Addresses, snapshot: Place & { id: string }): Promise<Place> {
  return create(platform, snapshot, `snapshots/${snapshot.id}/restore`, { finalize_restore: false });
}

async function create(platform: Addresses, place: Place, route: string, body: unknown): Promise<Place> {
  type Response = { branch: { id: string; current_state: string } };
  const path = `/projects/${place.project}`;
  const { id } = (await request<Response>(platform, 'POST', `${path}/${route}`, body)).branch;
  const isReady = async () =>
    (await request<Response>(platform, 'GET', `${path}/branches/${id}`)).branch.current_state === 'ready';
  await waitUntil(isReady, `branch ${id} is ready`);
  return { ...place, branch: id };
}
