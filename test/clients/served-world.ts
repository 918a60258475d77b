/**
 * An in-memory control plane behind a real HTTP server, with a CLI context for running individual commands against it.
 */
import { writeFileSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import type { FastifyInstance } from 'fastify';
import { World } from '../harness/fake-world.ts';
import { createApiServer } from '../../src/control/http/server.ts';
import type { CliContext } from '../../src/cli/client/context.ts';

export class ServedWorld implements AsyncDisposable {
  readonly world = new World();
  readonly #server: FastifyInstance = createApiServer({ control: this.world.control, isReady: () => true });
  /** The text that the last CLI command printed. */
  printed = '';
  readonly context: CliContext = {
    print: (text) => (this.printed = text),
    printError: () => {},
    environment: { STRATA_DATA_DIR: this.world.dataDirectory },
    now: Date.now,
    runProgram: () => Promise.resolve(undefined),
  };

  static async open(): Promise<ServedWorld> {
    const served = new ServedWorld();
    const { world } = served;
    world.nowMs = Date.now();
    await served.#server.listen({ host: '127.0.0.1', port: 0 });
    const { port: httpPort } = served.#server.server.address() as AddressInfo;
    const file = { pid: process.pid, host: '127.0.0.1', httpPort };
    writeFileSync(join(world.dataDirectory, 'platform.json'), JSON.stringify(file));
    return served;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server.close();
    await this.world[Symbol.asyncDispose]();
  }
}
