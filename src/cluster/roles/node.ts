/** Startup shared by every role that joins the control plane: validates the configuration, then opens the link. */
import { resolve } from 'node:path';
import type { NodeRunOptions } from '../../api/cluster-options.ts';
import { logDirectory, type LogSource } from '../../base/disk/log-directory.ts';
import { StrataError } from '../../base/errors.ts';
import { type Metric, readCounted } from '../../base/metrics.ts';
import { isAnyAddress } from '../../base/net/addresses.ts';
import { unlessAborted } from '../../base/time-limit.ts';
import { podIdentity } from '../kubernetes/pod-identity.ts';
import { ControlLink, type NodeServices } from '../link/control-link.ts';
import { decodeJoinToken, type JoinToken } from '../link/join-token.ts';
import { type MemberFile, readNodeFile } from '../link/node-file.ts';
import type { Probe } from '../link/prober.ts';
import { formatAddress, secondAddress, type Welcome } from '../link/protocol.ts';
import { startProbes } from './node-probes.ts';
import { assertCanListen, claimRoleDirectory, type RoleContext, type RoleDirectory } from './role.ts';

export interface Node extends RoleDirectory {
  readonly link: ControlLink;
  /**
   * Waits until the node has joined the control plane for the first time. Rejects if the control plane rejects the
   * node, or if the node is asked to stop.
   */
  joined(): Promise<Welcome>;
  /** Registers the role's services, starts its probes, and tells the control plane that the role is ready. */
  offer(offer: NodeOffer): void;
}

interface NodeOffer extends NodeServices {
  readonly metrics?: () => Promise<readonly Metric[]> | readonly Metric[];
  /** The directory of the role's data, which can be on another file system than the data directory. */
  readonly workDir?: string;
  readonly probes?: readonly Probe[];
}

/** The RPC service `node`, which every cluster role offers to the control plane. */
export interface NodeService {
  metrics(): Promise<readonly Metric[]>;
  logNames: LogSource['names'];
  readLog(name: string, count: number, send: (lines: string[]) => Promise<void>, until?: AbortSignal): Promise<void>;
}

const BATCH_LINES = 200;

export async function openNode(options: NodeRunOptions, context: RoleContext): Promise<Node> {
  const { role, dataDir, host, podIdentityDir } = options;
  const { version, cleanup, signal, progress } = context;
  if (isAnyAddress(host)) {
    const next = 'set --host to the address at which the other hosts reach this one';
    throw new StrataError('bad-request', `the ${role} cannot listen on all addresses (${host}): ${next}`);
  }
  const given = options.joinToken === undefined ? undefined : decodeJoinToken(options.joinToken, role);
  const joinToken = podIdentityDir === undefined ? given : podIdentity(podIdentityDir);
  checkMembership(options, readNodeFile(dataDir, role), joinToken);
  const claimed = await claimRoleDirectory(dataDir, role, context);
  const listening = { host: options.listenHost, port: options.port };
  await assertCanListen(listening);
  if (role !== 'safekeeper') await assertCanListen(secondAddress(role, listening));
  const { directory, log } = claimed;
  const file = readNodeFile(dataDir, role); // Read `node.json` again now that the directory is locked.
  const link = new ControlLink({ ...options, directory: directory.path, file, joinToken, version, progress, log });
  cleanup.add(() => link.close());
  return {
    ...claimed,
    link,
    joined: () => unlessAborted(link.welcome, signal),
    offer: ({ metrics, services, workDir = directory.path, probes = [], ...rest }) => {
      cleanup.add(startProbes(link, [directory.path, workDir], probes));
      const node = nodeService(logDirectory(directory.logsDir), async () => (await metrics?.()) ?? []);
      link.offer({ ...rest, services: { ...services, node } });
    },
  };
}

function checkMembership(
  options: NodeRunOptions,
  file: MemberFile | undefined,
  joinToken: (Pick<JoinToken, 'roots'> & Partial<JoinToken>) | undefined,
): void {
  const { role } = options;
  const dataDir = resolve(options.dataDir);
  const member = file?.member;
  if (member === undefined) {
    if (joinToken !== undefined) return;
    throw new StrataError(
      'bad-request',
      `${dataDir} has not joined a cluster: check --data-dir, or pass a token from "strata cluster token ${role}" ` +
        'in STRATA_JOIN_TOKEN or --join-token-file',
    );
  }
  const { installation: cluster, roots } = member.credentials.trust;
  if (joinToken !== undefined && joinToken.roots.trim() !== roots?.trim()) {
    const other = joinToken.cluster === undefined ? 'another cluster' : `cluster ${joinToken.cluster}`;
    throw new StrataError(
      'conflict',
      `${dataDir} belongs to cluster ${cluster}, but the join token is for ${other}: check the disk and the token`,
    );
  }
  // Refuse to start a safekeeper at a new address, because its disk might be a copy of one that is still serving. The
  // check is local, because a safekeeper starts without contacting the control plane.
  if (role === 'safekeeper' && formatAddress(member.address) !== formatAddress(options)) {
    throw new StrataError(
      'not-implemented',
      `${member.name} joined at ${formatAddress(member.address)}, and cannot move to ${formatAddress(options)} ` +
        'yet: use its original --host and --port',
    );
  }
}

function nodeService(logs: LogSource, metrics: NodeService['metrics']): NodeService {
  return {
    metrics: async () => [...readCounted(), ...(await metrics())],
    logNames: () => logs.names(),
    readLog: async (name, count, send, until) => {
      if (!(await logs.names()).includes(name)) throw new StrataError('not-found', `log "${name}" does not exist`);
      const batch: string[] = [];
      for await (const line of logs.lines(name, count, until)) {
        batch.push(line);
        if (until !== undefined || batch.length >= BATCH_LINES) await send(batch.splice(0));
      }
      await send(batch);
    },
  };
}
