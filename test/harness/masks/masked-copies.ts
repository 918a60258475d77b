/**
 * Runs the masking engine between two stock Postgres servers. The source's earlier state is a physical copy of its
 * database, and the changed rows are found by comparing both. Sessions ignore the shim's commands, but do change roles.
 */
import assert from 'node:assert/strict';
import { buffer } from 'node:stream/consumers';
import { Client } from 'pg';
import type { CopyNeeded, MaskInspection, MaskJob, MaskWatcher } from '../../../src/api/masker/masker.ts';
import {
  type DatabaseRules,
  MASK_VERSION,
  type MaskRule,
  type MaskRules,
  type TableRules,
} from '../../../src/api/masks/rules.ts';
import type { Seeds } from '../../../src/api/masks/seeds.ts';
import { type ChangedPages, fileKey } from '../../../src/api/row-comparison.ts';
import { createOwnerGroup, NO_PASSWORD, OWNER_GROUP, OWNER_ROLE_OPTIONS } from '../../../src/compute/admin/admin.ts';
import { checkSource } from '../../../src/masks/check/check-source.ts';
import { type Cluster, fillCluster, refreshCluster, type RefreshJob } from '../../../src/masks/mask-cluster.ts';
import type { MaskResult } from '../../../src/masks/mask-database.ts';
import { suggestRules } from '../../../src/masks/suggest/suggest.ts';
import { takeSeeds } from '../../../src/masks/reference/take-seeds.ts';
import { userPrivileges } from '../../../src/merge/core/user-privileges.ts';
import { runPgDump } from '../../../src/pg-tools/pg-dump/pg-dump.ts';
import { BUNDLED } from '../../../src/pg-tools/pg-dump/programs.ts';
import type { PgVersion } from '../../../src/postgres/version.ts';
import { VanillaPostgres } from '../vanilla.ts';

export const SECRET = 'a secret that only the tests of masks use';
const PG_VERSION = Number(process.env['STRATA_TEST_PG_VERSION'] ?? 17) as PgVersion;
const RIGHTS = userPrivileges(OWNER_GROUP, NO_PASSWORD);

type ShortRule =
  | MaskRule
  | Exclude<MaskRule['kind'], 'constant' | 'password' | 'shift' | 'json' | 'yaml' | 'sql' | 'cases'>;
/** Rules by `table` or `schema.table`, and by column. */
export type ShortRules = Readonly<Record<string, 'empty' | Readonly<Record<string, ShortRule>>>>;
type Options = Omit<DatabaseRules, 'name' | 'tables'>;

export function rulesOf(short: ShortRules, options: Options = {}): MaskRules {
  const tables = Object.entries(short).map(([table, columns]): TableRules => {
    const [name, schema = 'public'] = table.split('.').reverse() as [string, string?];
    if (columns === 'empty') return { schema, name, isEmpty: true, columns: [] };
    const ruleOf = (rule: ShortRule): MaskRule => (typeof rule === 'string' ? { kind: rule } : rule);
    return { schema, name, columns: Object.entries(columns).map(([name, rule]) => ({ name, rule: ruleOf(rule) })) };
  });
  return { databases: [{ name: 'app', tables, ...options }] };
}

export class Server {
  readonly postgres = new VanillaPostgres(PG_VERSION);
  #databaseCount = 0;

  async start(): Promise<void> {
    await this.postgres.initdb();
    await this.postgres.start({ fsync: 'off', autovacuum: 'off', log_statement: 'all' });
    const client = await this.postgres.connect();
    await createOwnerGroup(client, PG_VERSION);
    await client.query(`CREATE ROLE owner LOGIN ${OWNER_ROLE_OPTIONS}; CREATE ROLE "the reader"`);
  }

  async open(database: string, user = 'postgres'): Promise<Client> {
    const options = user === 'postgres' ? '-c search_path=pg_catalog' : '';
    const client = new Client({ host: this.postgres.socketDir, user, database, options });
    client.on('error', () => {});
    await client.connect();
    const query = client.query.bind(client) as (...args: unknown[]) => unknown;
    client.query = ((first: unknown, ...rest: unknown[]) =>
      query(typeof first === 'string' && first.startsWith("LOAD 'strata:") ? '' : first, ...rest)) as Client['query'];
    return client;
  }

  /** Runs a script, and returns the rows of its last statement. */
  async run(database: string, text: string, user = 'owner'): Promise<unknown[][]> {
    const client = await this.open(database, user);
    try {
      return [await client.query({ text, rowMode: 'array' })].flat().at(-1)!.rows;
    } finally {
      await client.end();
    }
  }

  async create(template = 'template0'): Promise<string> {
    const name = `db${++this.#databaseCount}`;
    await this.run('postgres', `CREATE DATABASE ${name} OWNER owner TEMPLATE ${template}`, 'postgres');
    return name;
  }

  /** Returns the sorted lines of a dump. */
  async dump(database: string): Promise<string[]> {
    const session = { database, open: () => this.open(database), environment: {} };
    const dump = await buffer(runPgDump({ program: BUNDLED, options: ['--restrict-key=test'], session }));
    return dump.toString().split('\n').sort();
  }
}

export class Servers {
  readonly source = new Server();
  readonly target = new Server();

  async start(): Promise<void> {
    await Promise.all([this.source.start(), this.target.start()]);
  }

  async stop(): Promise<void> {
    await Promise.all([this.source, this.target].map(({ postgres }) => postgres[Symbol.asyncDispose]()));
  }

  /** Creates a source database from a script. The engine knows it as `app`. */
  async create(script: string): Promise<MaskedCopy> {
    const database = await this.source.create();
    await this.source.run(database, script);
    const [[oid]] = (await this.source.run(database, `SELECT oid FROM pg_database WHERE datname = '${database}'`)) as [
      [number],
    ];
    return new MaskedCopy(this, database, oid);
  }
}

export class MaskedCopy {
  readonly #servers: Servers;
  /** The name of the source database. */
  readonly source: string;
  readonly #oid: number;
  #base = '';
  #rules: MaskRules = { databases: [] };
  #reviewedTables: MaskJob['reviewedTables'] = [];
  #acceptedTexts: MaskJob['acceptedTexts'];
  /** The name of the masked database. */
  database = '';
  /** The current time for row filters. */
  nowMs = Date.now();

  constructor(servers: Servers, source: string, oid: number) {
    [this.#servers, this.source, this.#oid] = [servers, source, oid];
  }

  inSource(text: string, user?: string): Promise<unknown[][]> {
    return this.#servers.source.run(this.source, text, user);
  }

  inCopy(text: string, user?: string): Promise<unknown[][]> {
    return this.#servers.target.run(this.database, text, user);
  }

  inspect(rules: MaskRules, options: Partial<MaskInspection> = {}) {
    const request = { rules, secret: SECRET, sampleRowCount: 0, ...options };
    return checkSource(this.#cluster(this.source), RIGHTS, request);
  }

  /** Returns the rules with the seeds of another source, which serves as the reference. */
  async withReference(rules: MaskRules, reference: MaskedCopy): Promise<MaskRules> {
    const taken = await takeSeeds(reference.#cluster(reference.source), RIGHTS, { salt: 'a salt' });
    const [[, seeds]] = (await takeSeeds(this.#cluster(this.source), RIGHTS, { taken })) as [[string, Seeds]];
    return { ...rules, databases: rules.databases.map((database) => ({ ...database, seeds })) };
  }

  suggest(rules: MaskRules = { databases: [] }) {
    return suggestRules(this.#cluster(this.source), RIGHTS, rules);
  }

  /** Makes a full masked copy. By default, the rules are accepted even for columns that were renamed or re-created. */
  async fill(rules = this.#rules, acceptsReplaced = true): Promise<MaskResult> {
    this.database = await this.#servers.target.create();
    return this.#remember(rules, await this.#fill(this.database, rules, acceptsReplaced));
  }

  /** Makes or resumes a full copy. Interrupts it after `commitCount` transactions, and then returns undefined. */
  async fillUntil(rules: MaskRules, commitCount: number, isResumed: boolean): Promise<MaskResult | undefined> {
    if (!isResumed) this.database = await this.#servers.target.create();
    const aborter = new AbortController();
    const target = async (): Promise<Client> => {
      const client = await this.#servers.target.open(this.database);
      const query = client.query.bind(client) as (...args: unknown[]) => unknown;
      client.query = ((first: unknown, ...rest: unknown[]) => {
        if (first === 'COMMIT' && commitCount-- === 0) aborter.abort();
        return query(first, ...rest);
      }) as Client['query'];
      return client;
    };
    const result = await fillCluster(
      { source: this.#cluster(this.source), target, rights: RIGHTS, createDatabases: (fill) => fill('app') },
      { ...this.#job(rules), isResumed },
      { signal: aborter.signal },
    ).catch((error: unknown) => {
      if (!aborter.signal.aborted) throw error;
    });
    return result ? this.#remember(rules, result) : undefined;
  }

  async tryRefresh(job: Partial<RefreshJob> = {}, watcher: MaskWatcher = {}): Promise<MaskResult | CopyNeeded> {
    const { rules = this.#rules } = job;
    const comparison = { changed: await this.#changedPages(), isBase: true };
    const result = await refreshCluster(
      {
        ...{ base: this.#cluster(this.#base), source: this.#cluster(this.source), rights: RIGHTS },
        target: () => this.#servers.target.open(this.database),
      },
      { ...this.#job(rules), comparison, willCommit: () => {}, ...job },
      watcher,
    );
    return 'needsCopy' in result ? result : this.#remember(rules, result);
  }

  async refresh(job: Partial<RefreshJob> = {}): Promise<MaskResult> {
    const result = await this.tryRefresh(job);
    assert(!('needsCopy' in result), JSON.stringify(result));
    return result;
  }

  /** Asserts that the copy has the same dump as a new copy of the source. */
  async assertFresh(message = ''): Promise<void> {
    const { target } = this.#servers;
    const fresh = await target.create();
    await this.#fill(fresh, this.#rules, false);
    const [actual, expected] = await Promise.all([target.dump(this.database), target.dump(fresh)]);
    const only = (lines: string[], others: string[]): string[] => without(lines, new Set(others));
    const [surplus, missing] = [only(actual, expected).slice(0, 20), only(expected, actual).slice(0, 20)];
    assert.deepEqual({ surplus, missing, message }, { surplus: [], missing: [], message });
    assert(actual.join('\n') === expected.join('\n'), `equal rows occur equally often ${message}`);
  }

  #fill(database: string, rules: MaskRules, acceptsReplaced: boolean): Promise<MaskResult> {
    const parts = { source: this.#cluster(this.source), target: () => this.#servers.target.open(database) };
    return fillCluster(
      { ...parts, rights: RIGHTS, createDatabases: (fill) => fill('app') },
      { ...this.#job(rules), acceptsReplaced },
      {},
    );
  }

  #job(rules: MaskRules): MaskJob {
    return {
      rules,
      secret: SECRET,
      maskVersion: MASK_VERSION,
      atMs: this.nowMs,
      previousRules: this.#rules,
      reviewedTables: this.#reviewedTables,
      acceptedTexts: this.#acceptedTexts,
    };
  }

  async #remember(rules: MaskRules, result: MaskResult): Promise<MaskResult> {
    [this.#rules, this.#reviewedTables] = [rules, result.reviewedTables];
    this.#acceptedTexts = { ...this.#acceptedTexts, ...result.acceptedTexts };
    this.#base = await this.#servers.source.create(this.source);
    return result;
  }

  #cluster(database: string): Cluster {
    return { open: () => this.#servers.source.open(database), oids: new Map([['app', this.#oid]]) };
  }

  /** Reports every third changed block as a whole, so that unchanged rows are listed too. */
  async #changedPages(): Promise<ChangedPages> {
    const tables = `SELECT pg_relation_filenode(oid), oid::regclass::text FROM pg_class WHERE relkind = 'r'`;
    const rows = (await this.inSource(tables, 'postgres')) as [number, string][];
    const names = new Map(rows.map(([file, name]) => [fileKey(this.#oid, file), name]));
    const versionsIn = async (database: string, name: string): Promise<Set<string>> => {
      const text = `SELECT concat(ctid, xmin) FROM ONLY ${name}`;
      return new Set((await this.#servers.source.run(database, text, 'postgres')).flat() as string[]);
    };
    return {
      files: new Set(names.keys()),
      blocks: () => [],
      rows: async (file) => {
        const [was, is] = await Promise.all([this.#base, this.source].map((db) => versionsIn(db, names.get(file)!)));
        const ctids = new Set(
          [...without(was!, is!), ...without(is!, was!)].map((version) => version.split(')')[0]!.slice(1)),
        );
        const places = [...ctids].map((ctid) => ctid.split(',').map(Number) as [number, number]);
        const whole = [...new Set(places.map(([block]) => block).filter((block) => block % 3 === 1))];
        return { whole: whole.sort((a, b) => a - b).map((block) => [block, block + 1] as const), places };
      },
    };
  }
}

function without(all: Iterable<string>, others: ReadonlySet<string>): string[] {
  return [...all].filter((each) => !others.has(each));
}
