/** The probes that a node runs (link/prober.ts). */
import { once } from 'node:events';
import { constants, readFileSync, statSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { connect } from 'node:net';
import { join } from 'node:path';
import { describeShortage } from '../../base/disk/disk-monitor.ts';
import { isDiskFull, readDiskSpace } from '../../base/disk/disk-space.ts';
import { lookUpHost } from '../../base/net/resolver.ts';
import { hasChanged } from '../../base/time-limit.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { BRIEF_RETRY } from '../../object-store/retry.ts';
import { IDENTITY_NAME } from '../../orchestration/storage/object-store.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ControlLink } from '../link/control-link.ts';
import { type Probe, Prober } from '../link/prober.ts';
import { HEARTBEAT_MS, type Peer } from '../link/protocol.ts';

const PROBE_FILE = '.probe';
const PROBE_BYTES = Buffer.alloc(512);
const PEERS_MS = 5_000;

/**
 * Starts periodic probes of the file systems of `directories`, of the object store and of the node's peers, and the
 * probes `ofRole`. Returns a function that stops the probes.
 */
export function startProbes(link: ControlLink, directories: readonly string[], ofRole: readonly Probe[]): () => void {
  const prober = new Prober();
  const { objectStore } = link.file;
  const byDevice = new Map(
    directories.map((path) => [statSync(path, { bigint: true }).dev, path] as const).toReversed(),
  );
  const own = [
    ...[...byDevice].flatMap(([device, path]) => diskProbes(path, device)),
    ...(objectStore === undefined ? [] : [objectStoreProbe(objectStore.url)]),
    ...ofRole,
  ];
  const followPeers = (): void => {
    // Keep the known peers if the call fails.
    link.connection
      ?.call('peers', {})
      .then(({ result }) => prober.set([...own, ...(result as Peer[]).map(peerProbe)]))
      .catch(() => {});
  };
  prober.set(own);
  followPeers();
  link.probeFailures = () => prober.failures;
  const timers = [setInterval(() => prober.tick(), HEARTBEAT_MS), setInterval(followPeers, PEERS_MS)];
  return () => {
    timers.forEach((timer) => clearInterval(timer));
    prober.set([]);
  };
}

function diskProbes(path: string, device: bigint): Probe[] {
  let quotaError: unknown;
  const measure = async (): Promise<void> => {
    const space = readDiskSpace(path);
    if (space.level !== 'ok') throw new Error(describeShortage(space));
    if (quotaError !== undefined) throw new Error('the disk is full, or its quota is used up');
  };
  const write = async (): Promise<void> => {
    try {
      const flag = constants.O_WRONLY | constants.O_CREAT | constants.O_DSYNC;
      await writeFile(join(path, PROBE_FILE), PROBE_BYTES, { flag, mode: 0o600 });
      quotaError = undefined;
    } catch (error) {
      if (!isDiskFull(error)) throw error;
      quotaError = error;
    }
  };
  return [
    { kind: 'disk-full', target: path, run: measure },
    { kind: 'disk-failed', target: path, run: write, isProgressing: hasChanged(() => completedWrites(device)) },
  ];
}

/**
 * Returns the number of writes that a block device has completed (Documentation/block/stat.rst of Linux), or undefined
 * for a file system without one. The device number is encoded as in makedev(3).
 */
function completedWrites(device: bigint): string | undefined {
  const [major, minor] = [(device >> 8n) & 0xfffn, (device & 0xffn) | ((device >> 12n) & 0xffffff00n)];
  try {
    return readFileSync(`/sys/dev/block/${major}:${minor}/stat`, 'latin1').trim().split(/\s+/)[4];
  } catch {
    return undefined;
  }
}

function objectStoreProbe(url: string): Probe {
  let opened: ReturnType<typeof openObjectStore> | undefined;
  const run = async (signal: AbortSignal): Promise<void> => {
    opened ??= openObjectStore(url, { retry: { ...BRIEF_RETRY, attempts: 1 } });
    await (await opened).get(IDENTITY_NAME, { signal });
  };
  return { kind: 'object-store', target: 'the object store', run };
}

/** The peer's kernel completes a TCP handshake even while its process is overloaded, so this tests only the network. */
export function peerProbe({ name, host, port: firstPort, secondPort }: Peer): Probe {
  const run = async (signal: AbortSignal): Promise<void> => {
    for (const port of secondPort === undefined ? [firstPort] : [firstPort, secondPort]) {
      const socket = connect({ host, port, lookup: lookUpHost }).on('error', () => {});
      await once(socket, 'connect', { signal }).finally(() => socket.destroy());
    }
  };
  return { kind: 'network', target: name, run };
}

/**
 * Returns a probe that fails if one timeline's WAL position has not moved since the previous attempt. Slow progress
 * never fails it. `waiting` returns the name and position of each timeline that has WAL left to transfer, and
 * `describe` turns such a name into the error message.
 */
export function walProbe(waiting: () => Iterable<readonly [string, Lsn]>, describe: (name: string) => string): Probe {
  let suspects: (readonly [string, Lsn])[] = [];
  const run = async (): Promise<void> => {
    const positions = new Map(waiting());
    const stalled = suspects.filter(([name, lsn]) => positions.get(name) === lsn);
    suspects = stalled.length > 0 ? stalled : [...positions];
    if (stalled.length > 0) throw new Error(describe(stalled[0]![0]));
  };
  return { kind: 'wal-stalled', target: 'the safekeepers', run };
}
