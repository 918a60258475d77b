/**
 * Simulates branches with copies of a vanilla cluster. Their databases have the same OIDs and files, so their pages can
 * be compared.
 */
import { execFileSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type ChangedPages, fileKey } from '../../src/api/row-comparison.ts';
import { VanillaPostgres } from './vanilla.ts';

const SETTINGS = { fsync: 'off', autovacuum: 'off', jit: 'off', shared_buffers: '16MB' };

export class ClusterCopies implements AsyncDisposable {
  readonly #all: VanillaPostgres[] = [];

  /**
   * Starts a copy of the Postgres cluster `parent`, or a new Postgres cluster if there is no parent. The parent is
   * stopped during the copy, and then started again.
   */
  async create(parent?: VanillaPostgres): Promise<VanillaPostgres> {
    const postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
    this.#all.push(postgres);
    if (parent === undefined) {
      await postgres.initdb(['--wal-segsize=1']);
    } else {
      await parent.stop();
      execFileSync('cp', ['-a', parent.dataDir, postgres.dataDir]);
    }
    await Promise.all([postgres.start(SETTINGS), parent?.start(SETTINGS)]);
    return postgres;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#all.map((postgres) => postgres[Symbol.asyncDispose]()));
  }
}

/**
 * Compares the pages of two copies of a Postgres cluster, as a substitute for the pageserver's change tracking. Returns
 * the relation files that differ, and the positions of the rows that differ.
 */
export async function changedPagesOf(
  clusters: readonly [VanillaPostgres, VanillaPostgres],
  database: string,
): Promise<ChangedPages> {
  const inBoth = (read: (query: (text: string) => Promise<string[]>) => Promise<string[]>) =>
    Promise.all(
      clusters.map(async (postgres) => {
        const client = await postgres.connect(database);
        const query = async (text: string) => (await client.query<string[]>({ text, rowMode: 'array' })).rows.flat();
        return read(query).finally(() => client.end());
      }),
    );
  const [oid] = (
    await inBoth((query) =>
      query('CHECKPOINT').then(() => query('SELECT oid FROM pg_database WHERE datname = current_database()')),
    )
  ).flat();
  const directories = clusters.map(({ dataDir }) => join(dataDir, 'base', String(oid)));
  const names = new Set(directories.flatMap((each) => readdirSync(each)).filter((name) => /^\d+$/.test(name)));
  const differing = [...names].filter((name) => {
    const [first, second] = directories.map((each) =>
      existsSync(join(each, name)) ? readFileSync(join(each, name)) : Buffer.alloc(0),
    );
    return !first!.equals(second!);
  });
  const rows = await inBoth(async (query) => {
    const parts =
      await query(`SELECT format('SELECT concat_ws('' '', %s, ctid, xmin, md5(t::text)) FROM ONLY %s AS t', file,
        c.oid::regclass)
      FROM pg_class c, pg_relation_filenode(c.oid) AS file WHERE relkind = 'r' AND NOT relisshared
        AND file = ANY ('{${differing.join()}}')`);
    return query(parts.join(' UNION ALL '));
  });
  const [before, after] = rows.map((all) => new Set(all));
  const differingRows = rows.flat().filter((row) => !before!.has(row) || !after!.has(row));
  const places = Map.groupBy(
    differingRows.map((row) => row.split(/\D+/, 3).map(Number)),
    ([file]) => fileKey(oid!, file!),
  );
  return {
    files: new Set(differing.map((name) => fileKey(oid!, name))),
    blocks: () => [],
    rows: async (file) => {
      const distinct = new Map(
        places.get(file)?.map(([, block, item]) => [`${block},${item}`, [block!, item!] as const]),
      );
      return { whole: [], places: [...distinct.values()] };
    },
  };
}
