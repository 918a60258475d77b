/** A safekeeper process for a test. It keeps its port and data directory across restarts. */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { credentialsOf } from '../../src/base/trust/identity.test-data.ts';

export interface SafekeeperProcessOptions {
  readonly nodeId: number;
  readonly dataDir: string;
  readonly secret: Buffer;
  /** The address to listen on. Defaults to 127.0.0.1. */
  readonly host?: string;
  /**
   * Words to put before the safekeeper's command line, for example to run it in a network namespace (see
   * network-namespace.ts).
   */
  readonly prefix?: readonly string[];
  /** Additional configuration of the safekeeper. */
  readonly config?: Readonly<Record<string, unknown>>;
}

export class SafekeeperProcess {
  readonly #options: SafekeeperProcessOptions;
  #child: ChildProcess | undefined;
  #port = 0;

  constructor(options: SafekeeperProcessOptions) {
    this.#options = options;
  }

  get address(): { host: string; port: number } {
    return { host: this.#options.host ?? '127.0.0.1', port: this.#port };
  }

  get pid(): number {
    return this.#child?.pid ?? 0;
  }

  async start(): Promise<void> {
    const { nodeId, dataDir, secret, config, prefix = [] } = this.#options;
    const { host } = this.address;
    const script = resolve(import.meta.dirname, '../../src/main.ts');
    const [command, ...args] = [...prefix, process.execPath, script, 'safekeeper'];
    const child = spawn(command!, args, {
      stdio: ['pipe', 'pipe', process.env['STRATA_LOG_LEVEL'] === undefined ? 'ignore' : 'inherit'],
    });
    this.#child = child;
    const whole = {
      nodeId,
      dataDir,
      port: this.#port,
      host,
      credentials: await credentialsOf(secret, 'safekeeper'),
      ...config,
    };
    child.stdin!.write(`${JSON.stringify(whole)}\n`);
    const [line] = (await once(createInterface({ input: child.stdout! }), 'line')) as [string];
    this.#port = (JSON.parse(line) as { port: number }).port;
  }

  signal(signal: NodeJS.Signals): void {
    this.#child?.kill(signal);
  }

  /** Sends SIGKILL, and resolves when the process has exited. */
  async kill(): Promise<void> {
    const child = this.#child;
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return;
    const gone = once(child, 'exit');
    child.kill('SIGKILL');
    await gone;
  }
}
