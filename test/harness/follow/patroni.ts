/** A Patroni cluster of two members on loopback, with Debian's Postgres, and Raft as its configuration store. */
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { Client } from 'pg';
import { unprivilegedUser } from '../../../src/compute/process/installation.ts';
import { DEBIAN_BIN_DIR, PATRONI } from '../../clients/programs.ts';
import { unusedPort, waitUntil } from '../platform.ts';
import { directoryForExports } from '../vanilla.ts';

export type Member = 'one' | 'two';
type Ports = Readonly<Record<'postgres' | 'api' | 'raft', number>>;

const TIMEOUT_MS = 180_000;

export class PatroniCluster implements AsyncDisposable {
  readonly #directory = directoryForExports();
  readonly #ports: Readonly<Record<Member, Ports>>;
  readonly #processes: ChildProcess[] = [];

  private constructor(ports: Readonly<Record<Member, Ports>>) {
    this.#ports = ports;
  }

  /** The cluster's name is `shop`. Raft needs both members, so they run from `start` on. */
  static async create(): Promise<PatroniCluster> {
    const ports = async () => ({ postgres: await unusedPort(), api: await unusedPort(), raft: await unusedPort() });
    return new PatroniCluster({ one: await ports(), two: await ports() });
  }

  /** Resolves when the standby streams. */
  async start(): Promise<void> {
    this.#launch('one', 'two');
    this.#launch('two', 'one');
    await this.until('the standby streams', 'SELECT count(*) > 0 FROM pg_stat_replication WHERE flush_lsn IS NOT NULL');
  }

  get url(): string {
    const hosts = Object.values(this.#ports).map(({ postgres }) => `127.0.0.1:${postgres}`);
    return `postgresql://postgres@${hosts.join()}/postgres?target_session_attrs=read-write`;
  }

  async primary(): Promise<Member> {
    const isPrimary = (await this.sql('SELECT pg_is_in_recovery()', 'one').catch(() => 't')) === 'f';
    return isPrimary ? 'one' : 'two';
  }

  /** Returns the first value of the result. */
  async sql(text: string, member?: Member): Promise<string | undefined> {
    const { postgres: port } = this.#ports[member ?? (await this.primary())];
    const client = new Client({ host: '127.0.0.1', port, user: 'postgres', database: 'postgres' });
    await client.on('error', () => {}).connect();
    const query = { text, rowMode: 'array', types: { getTypeParser: () => String } } as const;
    return [await client.query<string[]>(query).finally(() => client.end())].flat().at(-1)!.rows[0]?.[0];
  }

  async until(what: string, condition: string, member?: Member): Promise<void> {
    const isTrue = async () => (await this.sql(condition, member).catch(() => 'f')) === 't';
    await waitUntil(isTrue, what, TIMEOUT_MS).catch((error: Error) => {
      throw new Error(`${error.message}\n${this.log('one').slice(-3000)}\n${this.log('two').slice(-3000)}`);
    });
  }

  /** Runs `patronictl` without its questions. */
  async control(...args: string[]): Promise<void> {
    await promisify(execFile)(`${PATRONI}ctl`, ['-c', join(this.#directory, 'one.yml'), ...args, '--force']);
  }

  log(member: Member): string {
    return readFileSync(join(this.#directory, `${member}.log`), 'utf8');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const running = this.#processes.filter(({ exitCode, signalCode }) => exitCode === null && signalCode === null);
    await Promise.all(running.map(async (each) => each.kill() && once(each, 'exit')));
    rmSync(this.#directory, { recursive: true, force: true });
  }

  #launch(name: Member, partner: Member): void {
    const at = (kind: keyof Ports, member = name) => `127.0.0.1:${this.#ports[member][kind]}`;
    const path = (suffix: string) => join(this.#directory, `${name}.${suffix}`);
    const configuration = {
      ...{ scope: 'shop', name, watchdog: { mode: 'off' } },
      restapi: { listen: at('api'), connect_address: at('api') },
      raft: { data_dir: path('raft'), self_addr: at('raft'), partner_addrs: [at('raft', partner)] },
      bootstrap: { dcs: { loop_wait: 1 }, initdb: [{ encoding: 'UTF8' }, { locale: 'C' }, 'no-sync'] },
      postgresql: {
        ...{ listen: at('postgres'), connect_address: at('postgres'), data_dir: path('data'), pgpass: path('pgpass') },
        bin_dir: DEBIAN_BIN_DIR,
        parameters: { unix_socket_directories: this.#directory, fsync: 'off', shared_buffers: '32MB' },
        pg_hba: ['host all,replication all 127.0.0.1/32 trust'],
        authentication: { superuser: { username: 'postgres' }, replication: { username: 'replicator' } },
        basebackup: [{ checkpoint: 'fast' }, 'no-sync'],
      },
    };
    writeFileSync(path('yml'), JSON.stringify(configuration), { mode: 0o644 });
    const log = openSync(path('log'), 'a');
    const env = { PATH: '/usr/bin:/bin', HOME: this.#directory };
    this.#processes.push(
      spawn(PATRONI, [path('yml')], { cwd: this.#directory, env, stdio: ['ignore', log, log], ...unprivilegedUser() }),
    );
    closeSync(log);
  }
}
