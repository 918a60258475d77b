/** Checks that internal branches of every kind survive when control planes of two releases take turns. */
import assert from 'node:assert/strict';
import type { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';

const NOTES = 'CREATE TABLE notes (tenant_id int PRIMARY KEY); INSERT INTO notes SELECT generate_series(1, 8)';
const TIMEOUT_MS = 120_000;

export class InternalBranches {
  readonly #cluster: TestCluster;

  constructor(cluster: TestCluster) {
    this.#cluster = cluster;
  }

  /** Creates shards, snapshots and the need for a merge base. Call it while `main` is empty. */
  async create(): Promise<void> {
    await this.#cli('branches create empty --schema-only');
    // The backup of a schema-only branch gets a merge base without waiting for half the retention period.
    await this.#cli('branches restore empty main');
    await this.#cli('branches create shop');
    await this.#cluster.sql(await this.#cluster.connectionString('shop'), NOTES);
    await this.#cli('shards init --key tenant_id shop');
    await this.#cli('shards split --branch shop');
    for (const name of ['first', 'unwanted']) await this.#cli(`snapshots create ${name} --branch shop`);
  }

  /** Kills the earlier control plane while it has every kind, runs the current one, and returns to the earlier one. */
  async takeTurns(earlier: NodeJS.ProcessEnv, current: NodeJS.ProcessEnv): Promise<void> {
    await this.#until("bool_or(kept_for = 'merge')");
    const lasting = await this.#select("string_agg(quote_literal(id), ',') FILTER (WHERE kept_for <> 'past')");
    await this.#createTemporary();
    const interrupted = this.#cli('branches create resumed --schema-only').catch(() => {});
    await this.#until("bool_or(kept_for LIKE 'br-%')");
    await this.#cluster.kill('control');
    assert.equal(await this.#select("string_agg(DISTINCT left(kept_for, 2), ' ')"), 'br me pa sh sn');

    await this.#cluster.start('control', current);
    await interrupted;
    await this.#until("bool_or(name = 'resumed' AND state = 'ready')");
    await this.#cli('snapshots create second --branch shop');
    await this.#createTemporary();
    await this.#cluster.stop('control');

    await this.#cluster.start('control', earlier);
    await this.#until("NOT bool_or(kept_for = 'past')");
    const kept = await this.#select(`count(kept_for) FILTER (WHERE id IN (${lasting}))`);
    assert.equal(Number(kept), lasting.split(',').length);
    await this.#cli('snapshots create third --branch shop');
    // The restored branch keeps the row of the deleted snapshot, whose kind is then outdated.
    await this.#cli('snapshots restore unwanted --name from-unwanted');
    await this.#cli('snapshots delete --yes unwanted');
    await this.#createTemporary();
  }

  async check(): Promise<void> {
    assert.equal(await this.#select("string_agg(DISTINCT kind, ' ')"), 'branch merge_base shard snapshot');
    const snapshots = await this.#select("string_agg(name, ' ' ORDER BY name) FILTER (WHERE kind = 'snapshot')");
    assert.equal(snapshots, 'first second third');
    for (const name of snapshots.split(' ')) await this.#cli(`snapshots restore ${name} --name from-${name}`);
    for (const name of ['shop', 'from-first', 'from-second', 'from-third', 'from-unwanted']) {
      const uri = await this.#cluster.connectionString(name);
      for (const id of '12345678') {
        assert.equal(await this.#cluster.sql(uri, `SELECT * FROM notes WHERE tenant_id = ${id}`), id, name);
      }
    }
  }

  async #createTemporary(): Promise<void> {
    const lsn = await this.#select("'0/0'::pg_lsn + max(ancestor_lsn) FILTER (WHERE name = 'shop')");
    const uri = await this.#cli(`connection-string main --at ${lsn}`);
    // A proxy of the earlier release does not know this suffix of the user name.
    await this.#cluster.sql(uri.replace('.strata-past', ''), 'SELECT 1');
  }

  async #cli(command: string): Promise<string> {
    return (await this.#cluster.cli(command.split(' '))).stdout.trim();
  }

  #select(aggregate: string): Promise<string> {
    return this.#cluster.sql(this.#cluster.metadataUrl, `SELECT (${aggregate})::text FROM branches`);
  }

  #until(aggregate: string): Promise<void> {
    return waitUntil(async () => (await this.#select(aggregate)) === 'true', aggregate, TIMEOUT_MS);
  }
}
