/** Runs a whole pageserver in a child process, so that it can have its own environment and starts with empty caches. */

import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { PageClient } from '../../src/api/pages.ts';
import { PageserverClient } from '../../src/api/pageserver.ts';
import { createLog } from '../../src/base/log.ts';
import { identityOf, signToken } from '../../src/base/trust/identity.test-data.ts';
import type { Pageserver, PageserverConfig } from '../../src/pageserver/main.ts';

export const SECRET = Buffer.alloc(32, 7);
export const HOST = '127.0.0.1';

export type ProcessOptions = Pick<PageserverConfig, 'dataDir' | 'safekeepers' | 'limits' | 'libraryDirs'>;
type Ports = Pick<Pageserver, 'rpcPort' | 'pagePort'>;

export class PageserverProcess {
  readonly client: PageserverClient;
  readonly pagePort: number;
  readonly token: string;
  readonly #child: ChildProcess;

  private constructor(child: ChildProcess, { rpcPort, pagePort }: Ports, token: string) {
    this.#child = child;
    this.client = new PageserverClient({ host: HOST, port: rpcPort, token });
    this.pagePort = pagePort;
    this.token = token;
  }

  static async start(options: ProcessOptions, environment = {}): Promise<PageserverProcess> {
    const env = { ...process.env, ...environment };
    const child = fork(import.meta.filename, [JSON.stringify(options)], { env, execArgv: [] });
    const ports = await new Promise<Ports>((resolve, reject) => {
      child.once('message', resolve).once('exit', () => reject(new Error('the pageserver did not start')));
    });
    return new PageserverProcess(child, ports, await signToken(SECRET, { scope: 'control' }));
  }

  connectPages(timelineId: string): Promise<PageClient> {
    return PageClient.connect({ host: HOST, port: this.pagePort, token: this.token, timelineId });
  }

  /** Stops the pageserver cleanly, which flushes its in-memory layers. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.client.close();
    if (!this.#child.connected) return;
    this.#child.disconnect();
    await once(this.#child, 'exit');
  }
}

if (import.meta.main) {
  const { runPageserver } = await import('../../src/pageserver/main.ts');
  const disconnected = once(process, 'disconnect');
  const pageserver = await runPageserver({
    ...(JSON.parse(process.argv[2]!) as ProcessOptions),
    host: HOST,
    rpcPort: 0,
    pagePort: 0,
    identity: await identityOf(SECRET, 'pageserver'),
    log: createLog({ name: 'pageserver', level: process.env['STRATA_TEST_LOG'] ?? 'silent' }),
  });
  process.send!({ rpcPort: pageserver.rpcPort, pagePort: pageserver.pagePort } satisfies Ports);
  await disconnected;
  await pageserver.close();
  process.exit();
}
