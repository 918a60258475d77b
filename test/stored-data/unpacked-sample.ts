/**
 * A sample in a temporary directory, and the surroundings in which a platform can open it: the clock of the day on
 * which the sample was written, and a listener in place of each source that it follows.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { zstdDecompressSync } from 'node:zlib';
import { listen } from '../../src/base/net/rpc.ts';
import { TestClocks } from '../end-to-end/cluster/test-clocks.ts';
import { waitUntil } from '../harness/platform.ts';

export const SAMPLES = import.meta.dirname;
const HOUR_MS = 3_600_000;

export class UnpackedSample {
  readonly #directory = mkdtempSync(join(tmpdir(), 'strata-test-sample-'));
  readonly dataDir = join(this.#directory, 'data');
  readonly #bucket = join(this.#directory, 'bucket');
  readonly #clocks = new TestClocks();
  readonly #sources: Server[] = [];
  readonly #writtenAtMs: number;
  /** How often a platform has connected to a source. */
  sourceConnections = 0;

  constructor(name: string) {
    chmodSync(this.#directory, 0o711);
    const input = zstdDecompressSync(readFileSync(join(SAMPLES, `${name}.tar.zst`)));
    execFileSync('tar', ['-x', '--no-same-owner', '-C', this.#directory], { input });
    const last = this.isBucket ? join(this.#bucket, 'metadata') : join(this.dataDir, 'state.db');
    this.#writtenAtMs = statSync(last).mtimeMs;
  }

  get isBucket(): boolean {
    return existsSync(this.#bucket);
  }

  /** The arguments of `strata` that create the data directory from the bucket. */
  get recovery(): string[] {
    const key = join(this.#directory, 'recovery-key');
    return ['recover', '--object-store', this.#bucket, '--key-file', key, '--data-dir', this.dataDir, '--yes'];
  }

  /** Sets the clock to that long after the sample was written. Returns the environment of a process with that clock. */
  clockAfter(hours: number): Record<string, string> {
    const shiftMs = this.#writtenAtMs + hours * HOUR_MS - Date.now();
    return this.#clocks.set('platform', shiftMs / 1000) as Record<string, string>;
  }

  /** Takes the address of each followed source, so that the platform connects to no other program. */
  async replaceSources(): Promise<void> {
    if (this.isBucket) return;
    using metadata = new DatabaseSync(join(this.dataDir, 'state.db'));
    if (metadata.prepare(`SELECT 1 FROM sqlite_schema WHERE name = 'follows'`).get() === undefined) return;
    for (const { source_label: label } of metadata.prepare('SELECT source_label FROM follows').all()) {
      const { hostname, port } = new URL(`postgresql://${String(label)}`);
      assert.equal(hostname, '127.0.0.1');
      const server = createServer((socket) => {
        this.sourceConnections++;
        socket.destroy();
      });
      const isTaken = () =>
        listen(server, hostname, Number(port)).then(
          () => true,
          () => false,
        );
      await waitUntil(isTaken, `port ${port} is free`, 600_000);
      this.#sources.push(server);
    }
  }

  [Symbol.dispose](): void {
    for (const server of this.#sources) server.close();
    this.#clocks.close();
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
