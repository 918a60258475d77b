/** Drives a physically followed branch through the API, and compares its children with the source. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import type { Client } from 'pg';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';
import { assertSameContents, contentsOf } from '../../harness/vanilla.ts';

export interface Platform {
  /** Rejects with the response's text if the request fails. */
  api<T>(method: string, path: string, body?: unknown): Promise<T>;
  connect(connectionString: string): Promise<Client>;
}

export interface Child extends AsyncDisposable {
  readonly branchId: string;
  readonly endpointId: string;
  readonly uri: string;
  connect(database?: string): Promise<Client>;
  value(sql: string, database?: string): Promise<string>;
}

interface CreatedBranch {
  readonly branch: { readonly id: string };
  readonly endpoints: readonly { readonly id: string }[];
  readonly connection_uris: readonly { readonly connection_uri: string }[];
}

const TIMEOUT_MS = 60_000;

export const BALANCES_AGREE = `SELECT (SELECT sum(abalance) FROM pgbench_accounts) = total
    AND (SELECT sum(tbalance) FROM pgbench_tellers) = total AND (SELECT sum(bbalance) FROM pgbench_branches) = total
  FROM (SELECT coalesce(sum(delta), 0) AS total FROM pgbench_history) AS history`;

export function onOneMachine(platform: TestPlatform): Platform {
  return {
    api: async <T>(method: string, path: string, body?: unknown) => {
      const response = await platform.api(method, path, body);
      assert(response.status < 300, `${method} ${path}: ${response.status} ${JSON.stringify(response.body)}`);
      return response.body as T;
    },
    connect: (connectionString) => platform.connect(connectionString),
  };
}

export class PhysicalFollow implements AsyncDisposable {
  readonly path: string;
  readonly branchId: string;
  readonly #platform: Platform;

  private constructor(platform: Platform, follow: Follow) {
    this.#platform = platform;
    this.path = `/projects/${follow.project_id}`;
    this.branchId = follow.branch_id;
  }

  /** Resolves when the first copy has begun. */
  static async start(platform: Platform, url: string, name: string, restricted = false): Promise<PhysicalFollow> {
    const body = { follow: { connection_string: url, name, method: 'physical', restricted } };
    return new PhysicalFollow(platform, (await platform.api<{ follow: Follow }>('POST', '/follows', body)).follow);
  }

  async status(): Promise<Follow> {
    return (await this.#platform.api<{ follow: Follow }>('GET', `${this.path}/follow`)).follow;
  }

  async until(what: string, condition: (follow: Follow) => boolean): Promise<Follow> {
    let follow: Follow | undefined;
    const isOver = async () => condition((follow = await this.status())) || follow.state === 'stopped';
    await waitUntil(isOver, what, TIMEOUT_MS).catch(() => {});
    assert(condition(follow!), `waited in vain until ${what}: ${JSON.stringify(follow)}`);
    return follow!;
  }

  /** Waits until the branch has all WAL that the primary `source` has flushed. */
  async catchUp(source: FollowedSource): Promise<void> {
    const lsn = parseLsn(await source.sql('SELECT pg_current_wal_flush_lsn()'));
    const hasAll = ({ state, applied_lsn: applied = '0/0' }: Follow) =>
      state === 'following' && parseLsn(applied) >= lsn;
    // The flushed WAL can end inside a record. A commit completes that record.
    await source.sql(`SELECT pg_logical_emit_message(true, 'test', '')`, 'postgres');
    await this.until('the branch has caught up', hasAll);
  }

  /** Creates a child, which is deleted when it is disposed. */
  async child(branch: Readonly<Record<string, string>> = {}): Promise<Child> {
    const platform = this.#platform;
    const body = { branch, endpoints: [{ type: 'read_write' }] };
    const created = await platform.api<CreatedBranch>('POST', `${this.path}/branches`, body);
    const branchId = created.branch.id;
    const uri = await this.ownerUri(branchId);
    const clients: Client[] = [];
    const open = async (database = 'shop'): Promise<Client> => {
      clients.push(await platform.connect(uri.replace(/\/shop\b/, `/${database}`)));
      return clients.at(-1)!;
    };
    return {
      ...{ branchId, endpointId: created.endpoints[0]!.id, uri, connect: open },
      value: async (sql, database) => valueOf(await open(database), sql),
      [Symbol.asyncDispose]: async () => {
        await Promise.all(clients.map((client) => client.end()));
        await platform.api('DELETE', `${this.path}/branches/${branchId}`);
      },
    };
  }

  async ownerUri(branchId: string): Promise<string> {
    const query = `branch_id=${branchId}&database_name=shop&role_name=stratadb_owner`;
    return (await this.#platform.api<{ uri: string }>('GET', `${this.path}/connection_uri?${query}`)).uri;
  }

  /** Asserts that a new child of the followed branch has the rows and sequences of the source's databases. */
  async assertEqual(source: FollowedSource, databases: readonly string[] = ['shop']): Promise<void> {
    await this.catchUp(source);
    await using child = await this.child();
    for (const database of databases) {
      const original = await source.connect('postgres', database);
      assertSameContents(await contentsOf(await child.connect(database)), await contentsOf(original));
      await original.end();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#platform.api('DELETE', this.path);
  }
}

export async function valueOf(client: Client, text: string): Promise<string> {
  const results = [await client.query<string[]>({ text, rowMode: 'array', types: { getTypeParser: () => String } })];
  const { rows } = results.flat().at(-1)!;
  return rows.map((row) => row.join('|')).join('\n');
}

/** Starts a hot standby of `primary`, which is restarted for that. */
export async function standbyOf(primary: FollowedSource): Promise<FollowedSource> {
  await primary.postgres.stop();
  const standby = await primary.sibling();
  execFileSync('cp', ['-aT', primary.postgres.dataDir, standby.postgres.dataDir]);
  execFileSync('find', [`${standby.postgres.dataDir}/pg_replslot`, '-mindepth', '1', '-delete']);
  standby.postgres.write('standby.signal', '');
  const upstream = `host=${primary.postgres.socketDir} port=${primary.port} user=postgres`;
  standby.postgres.write('postgresql.auto.conf', `primary_conninfo = '${upstream}'\n`);
  await primary.start();
  await standby.start();
  return standby;
}

export async function waitForReplay(standby: FollowedSource, primary: FollowedSource): Promise<void> {
  const lsn = await primary.sql('SELECT pg_current_wal_flush_lsn()');
  const hasAll = async () => (await standby.sql(`SELECT pg_last_wal_replay_lsn() >= '${lsn}'`)) === 't';
  await waitUntil(hasAll, 'the standby has caught up');
}

/** The network between Strata and a source. It can lead to another server, break, and hold up a base backup. */
export class SourceLink implements Disposable {
  target: FollowedSource;
  readonly #sockets = new Set<Socket>();
  readonly #server = createServer((socket) => this.#accept(socket));
  #hold: { readonly afterBytes: number; readonly onHeld: (resume: () => void) => void } | undefined;

  private constructor(target: FollowedSource) {
    this.target = target;
  }

  static async to(target: FollowedSource): Promise<SourceLink> {
    const link = new SourceLink(target);
    await once(link.#server.listen(0, '127.0.0.1'), 'listening');
    return link;
  }

  get url(): string {
    const { port } = this.#server.address() as AddressInfo;
    return `postgresql://app:${encodeURIComponent(SOURCE_PASSWORD)}@127.0.0.1:${port}/shop`;
  }

  /** Pauses the next new connection once it has received `afterBytes` bytes. Resolves to a function that resumes it. */
  hold(afterBytes: number): Promise<() => void> {
    return new Promise((onHeld) => (this.#hold = { afterBytes, onHeld }));
  }

  cut(): void {
    for (const socket of this.#sockets) socket.destroy();
  }

  [Symbol.dispose](): void {
    this.#server.close();
    this.cut();
  }

  #accept(client: Socket): void {
    const server = connect(this.target.port, '127.0.0.1');
    for (const [socket, other] of [[client, server] as const, [server, client] as const]) {
      this.#sockets.add(socket.setNoDelay());
      socket.on('error', () => other.destroy()).on('close', () => void (this.#sockets.delete(socket), other.end()));
      socket.pipe(other);
    }
    const hold = this.#hold;
    server.on('data', () => {
      if (hold === undefined || hold !== this.#hold || server.bytesRead < hold.afterBytes) return;
      this.#hold = undefined;
      server.unpipe(client).pause();
      client.once('close', () => server.destroy());
      hold.onHeld(() => server.pipe(client));
    });
  }
}
