/**
 * Service ports are chosen at the first start and stored in `ports.json`, so that WAL readers (a hot standby,
 * pg_receivewal) find the safekeepers again after a restart. A port that another program has taken meanwhile is
 * replaced.
 */
import { readFileSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { join } from 'node:path';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { listenOnFreePort } from '../../base/net/free-port.ts';
import { listen } from '../../base/net/rpc.ts';

const FILE_NAME = 'ports.json';

export interface ServicePorts {
  readonly rpcPort: number;
  readonly pagePort: number;
  readonly safekeeperPorts: readonly number[];
}

/**
 * Returns distinct ports that are currently free and not in `reserved`, which the caller is about to use. Safekeeper
 * ports are ordered by ID, starting at 1.
 */
export async function servicePorts(
  dataDir: string,
  host: string,
  safekeeperCount: number,
  reserved: readonly number[] = [],
): Promise<ServicePorts> {
  const [rpcPort, pagePort, ...safekeeperPorts] = await stablePorts(dataDir, host, 2 + safekeeperCount, reserved);
  return { rpcPort: rpcPort!, pagePort: pagePort!, safekeeperPorts };
}

/** Returns `count` free ports, reusing those of the last call for this directory where possible. */
export async function stablePorts(
  directory: string,
  host: string,
  count: number,
  reserved: readonly number[] = [],
): Promise<number[]> {
  const path = join(directory, FILE_NAME);
  const retained = readStoredPorts(path);
  const servers: Server[] = [];
  const ports: number[] = [];
  try {
    for (let index = 0; index < count; index++) {
      const server = createServer();
      servers.push(server);
      ports.push(await listenAgain(server, host, retained[index], reserved));
    }
  } finally {
    await Promise.all(servers.map((server) => new Promise((resolve) => server.close(resolve))));
  }
  if (ports.some((port, index) => port !== retained[index])) writePorts(path, ports);
  return ports;
}

/** Stores the port of a safekeeper that is added at runtime, so that later starts reuse it. */
export function storeSafekeeperPort(dataDir: string, nodeId: number, port: number): void {
  const path = join(dataDir, FILE_NAME);
  const ports = [...readStoredPorts(path)];
  ports[1 + nodeId] = port;
  writePorts(path, ports);
}

function writePorts(path: string, ports: readonly (number | undefined)[]): void {
  writeFileDurably(path, `${JSON.stringify({ version: 1, ports: Array.from(ports) })}\n`, 0o600);
}

async function listenAgain(
  server: Server,
  host: string,
  port: number | undefined,
  reserved: readonly number[],
): Promise<number> {
  if (port === undefined || reserved.includes(port)) return listenOnFreePort(server, host, reserved);
  try {
    await listen(server, host, port);
    return port;
  } catch {
    return listenOnFreePort(server, host, reserved);
  }
}

/** Reads the stored ports: the pageserver's RPC port, its page port, then one per safekeeper. */
function readStoredPorts(path: string): readonly (number | undefined)[] {
  try {
    const { ports } = JSON.parse(readFileSync(path, 'utf8')) as { ports?: unknown };
    if (!Array.isArray(ports)) return [];
    return ports.map((port: unknown) =>
      Number.isInteger(port) && (port as number) > 0 ? (port as number) : undefined,
    );
  } catch {
    return []; // `ports.json` is missing or unreadable, so new ports are chosen.
  }
}
