/**
 * A network namespace that simulates a separate host for a process, with a veth link that a test can take down. Needs
 * root and `ip` (Debian: iproute2).
 *
 *   this machine: <name>h 10.213.<number>.1/30  ────  <name>p 10.213.<number>.2/30 :namespace
 *
 * If another test run, or a killed one, uses that subnet, the next free /30 is taken.
 */
import { execFileSync } from 'node:child_process';
import type { Link, LinkMode } from './cut-proxy.ts';

export class NetworkNamespace implements Link {
  readonly name: string;
  readonly host: string;
  /** The address of this machine, as seen from the namespace. */
  readonly gateway: string;
  readonly #cable: string;
  readonly #port: () => number;

  /**
   * `number` selects the subnet. It must be from 1 to 254, and unique within the process. `port` returns the port of
   * the server that runs in the namespace.
   */
  constructor(number: number, port: () => number) {
    this.name = `strata-${process.pid}-${number}`;
    this.#cable = `st${process.pid % 1_000_000}${number}`;
    const subnet = findFreeSubnet(number);
    this.gateway = `10.213.${number}.${subnet + 1}`;
    this.host = `10.213.${number}.${subnet + 2}`;
    this.#port = port;
  }

  get address(): { host: string; port: number } {
    return { host: this.host, port: this.#port() };
  }

  /** A command prefix that runs the command in the namespace, without changing its process ID. */
  get prefix(): readonly string[] {
    return ['ip', 'netns', 'exec', this.name];
  }

  start(): Promise<void> {
    const [ours, theirs] = [`${this.#cable}h`, `${this.#cable}p`];
    ip('netns', 'add', this.name);
    ip('link', 'add', ours, 'type', 'veth', 'peer', 'name', theirs, 'netns', this.name);
    ip('address', 'add', `${this.gateway}/30`, 'dev', ours);
    ip('link', 'set', ours, 'up');
    ip('-n', this.name, 'address', 'add', `${this.host}/30`, 'dev', theirs);
    ip('-n', this.name, 'link', 'set', theirs, 'up');
    ip('-n', this.name, 'link', 'set', 'lo', 'up');
    return Promise.resolve();
  }

  /**
   * Takes the network link up for `open`, and down for any other mode. A link that is down drops packets in both
   * directions without an error.
   */
  set mode(mode: LinkMode) {
    ip('-n', this.name, 'link', 'set', `${this.#cable}p`, mode === 'open' ? 'up' : 'down');
  }

  close(): void {
    ip('netns', 'delete', this.name);
  }
}

/** Returns the last byte of the first /30 in 10.213.<number>.0/24 that no interface of this machine uses. */
function findFreeSubnet(number: number): number {
  const addresses = execFileSync('ip', ['-4', '-oneline', 'address'], { encoding: 'utf8' });
  for (let subnet = 0; subnet < 256; subnet += 4) {
    if (!addresses.includes(` 10.213.${number}.${subnet + 1}/`)) return subnet;
  }
  throw new Error(`10.213.${number}.0/24 is full: delete the stale strata-* namespaces that "ip netns" lists`);
}

function ip(...args: readonly string[]): void {
  execFileSync('ip', args, { stdio: ['ignore', 'ignore', 'inherit'] });
}
