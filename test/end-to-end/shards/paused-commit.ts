/** Pauses a two-phase commit on three shards between its phases, by stopping their backends with SIGSTOP. */
import type { Client } from 'pg';
import { isAlive, type TestPlatform, waitUntil } from '../../harness/platform.ts';

const BACKEND = `SELECT pid FROM pg_stat_activity
  WHERE state = 'idle in transaction' AND usename <> current_user ORDER BY xact_start`;

export class ThreeShards {
  readonly #platform: TestPlatform;
  readonly #endpointIds: readonly string[];

  /** The home shard's endpoint comes first. */
  constructor(platform: TestPlatform, endpointIds: readonly string[]) {
    this.#platform = platform;
    this.#endpointIds = endpointIds;
  }

  /** Reads one number from a shard as the superuser, bypassing the router. */
  async ask(index: number, text: string): Promise<number> {
    const client = await this.#platform.connectAdmin(this.#endpointIds[index]!);
    const result = await client.query<[unknown]>({ text, rowMode: 'array' }).finally(() => client.end());
    return Number(result.rows[0]![0]);
  }

  preparedCount(index: number): Promise<number> {
    return this.ask(index, 'SELECT count(*) FROM pg_prepared_xacts');
  }

  async untilNonePrepared(): Promise<void> {
    for (const endpointId of this.#endpointIds.slice(1)) {
      const client = await this.#platform.connectAdmin(endpointId);
      const isNone = async () => (await client.query('TABLE pg_prepared_xacts')).rowCount === 0;
      await waitUntil(isNone, 'nothing is prepared').finally(() => client.end());
    }
  }

  /**
   * Commits a transaction on three shards, and runs `disturb` while the commit is paused. The two non-home shards have
   * then prepared it. If `isDecided` is true, the home shard has also committed it.
   */
  async holdCommit(client: Client, isDecided: boolean, disturb: () => Promise<unknown>): Promise<boolean> {
    const backends = await Promise.all(this.#endpointIds.map((_, index) => this.ask(index, BACKEND)));
    const signal = (index: number, name: NodeJS.Signals) =>
      isAlive(backends[index]!) && process.kill(backends[index]!, name);
    let isAcknowledged: Promise<boolean>;
    try {
      signal(2, 'SIGSTOP');
      isAcknowledged = client.query('COMMIT').then(
        () => true,
        () => false,
      );
      await this.#untilPrepared(1);
      signal(0, 'SIGSTOP');
      signal(2, 'SIGCONT');
      await this.#untilPrepared(2);
      if (isDecided) {
        signal(1, 'SIGSTOP');
        signal(0, 'SIGCONT');
        const running = `SELECT count(backend_xid) FROM pg_stat_activity WHERE pid = ${backends[0]}`;
        const untilCommitted = (timeoutMs?: number) =>
          waitUntil(async () => (await this.ask(0, running)) === 0, 'the home shard has committed', timeoutMs);
        // Avoid waiting forever on a slow machine. The router may not have received the second shard's response before
        // that shard's backend was paused. So resume that backend if the home shard has not committed after five
        // seconds.
        await untilCommitted(5000).catch(() => (signal(1, 'SIGCONT'), untilCommitted()));
      }
      await disturb();
    } finally {
      for (const index of backends.keys()) signal(index, 'SIGCONT');
    }
    return isAcknowledged;
  }

  async #untilPrepared(index: number): Promise<void> {
    await waitUntil(async () => (await this.preparedCount(index)) === 1, 'it is prepared');
  }
}
