/**
 * A network namespace of its own for a process, as another host has one, with a cable to ours that can be pulled. Needs root and `ip` (Debian: iproute2).
 *
 *   ours: <name>h 10.213.<number>.1/30  ────  <name>p 10.213.<number>.2/30: theirs
 *
 * If that subnet is in use, by another test run or by one that was killed, the next free /30 is taken.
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

  /** `number`: 1 to 254, once per process. `port`: of who listens in there. */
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

  /** Before a command, runs it in there, under the same process id. */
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

  /** Who is cut off is never told: packets disappear, either way. */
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
