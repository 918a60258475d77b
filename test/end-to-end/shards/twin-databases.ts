/**
 * Two databases with the same schema and rows, for comparing results. One is sharded. The other is an ordinary
 * database, which is reached without the pool and gives the expected results.
 */
import { TestPlatform } from '../../harness/platform.ts';
import { TwinSession } from '../pool/twin-session.ts';

export class TwinDatabases {
  readonly platform: TestPlatform;
  readonly oracleUrl: string;
  /** The connection string of the sharded database. It is empty until the method `shard` has run. */
  url = '';
  #shardCount = 1;

  private constructor(platform: TestPlatform) {
    this.platform = platform;
    this.oracleUrl = Object.assign(new URL(platform.connectionString), { pathname: '/oracle' }).href;
  }

  static async start(): Promise<TwinDatabases> {
    const platform = await TestPlatform.start();
    await platform.psql('CREATE DATABASE oracle');
    return new TwinDatabases(platform);
  }

  /** Runs `sql` in both databases, and then `strata shards init` with these options. */
  async shard(sql: string, options: string): Promise<void> {
    const { platform } = this;
    await Promise.all([platform.psql(sql), platform.psql(sql, this.oracleUrl)]);
    await platform.cli(['shards', 'init', '--database', 'stratadb', ...options.split(' ')]);
    this.url = (await platform.cli(['connection-string', '--database', 'stratadb'])).stdout.trim();
  }

  async resize(shardCount: number): Promise<void> {
    for (; this.#shardCount < shardCount; this.#shardCount++) await this.platform.cli(['shards', 'split']);
    for (; this.#shardCount > shardCount; this.#shardCount--) await this.platform.cli(['shards', 'undo']);
  }

  async withTwin(work: (twin: TwinSession) => Promise<unknown>): Promise<void> {
    const twin = await TwinSession.connectTo(this.oracleUrl, this.url);
    try {
      await work(twin);
    } finally {
      twin.close();
    }
  }
}
