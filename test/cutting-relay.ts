/**
 * A relay between clients and Postgres that cuts one session at a chosen moment, for tests of the metadata database. It
 * runs in a worker thread, because the metadata client blocks the main thread.
 *
 * `new Worker(…, { workerData: { folder, target, moment } satisfies Relay })` posts a message once it listens in
 * `folder`.
 */
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { parentPort, workerData } from 'node:worker_threads';

export interface Relay {
  readonly folder: string;
  /** Directory of the Postgres server's socket. */
  readonly target: string;
  /**
   * Shared memory through which the test tells the relay when to disconnect a session. Its first element is one of
   * `MOMENTS`. The relay resets it to `none` when it disconnects.
   */
  readonly moment: Int32Array;
}

export const MOMENTS = { none: 0, beforeMarkedStatement: 1, beforeCommit: 2, afterCommit: 3 } as const;
/**
 * If `beforeMarkedStatement` is selected, the relay disconnects the session just before a SQL statement that contains
 * this text.
 */
export const MARK = 'cut here';

const SOCKET = '.s.PGSQL.5432';

if (parentPort !== null && workerData !== null) {
  const { folder: directory, target, moment } = workerData as Relay;
  createServer((client) => {
    const server = connect(join(target, SOCKET));
    let isSilent = false;
    const cut = (): void => {
      client.destroy();
      server.destroy();
    };
    const comesTo = (wanted: number): boolean => Atomics.compareExchange(moment, 0, wanted, MOMENTS.none) === wanted;
    client.on('data', (data) => {
      if (data.includes(MARK) && comesTo(MOMENTS.beforeMarkedStatement)) return cut();
      if (data.includes('COMMIT')) {
        if (comesTo(MOMENTS.beforeCommit)) return cut();
        isSilent = comesTo(MOMENTS.afterCommit);
      }
      server.write(data);
    });
    server.on('data', (data) => (isSilent ? cut() : client.write(data)));
    for (const socket of [client, server]) socket.on('error', cut).on('close', cut);
  }).listen(join(directory, SOCKET), () => parentPort!.postMessage('listening'));
}
