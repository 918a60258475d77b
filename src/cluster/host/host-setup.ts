/**
 * `strata cluster init --host` and `strata cluster join`, which configure and start all roles of this host. Each step
 * keeps what exists, so either command can run again, also after a failure.
 */
import { spawn } from 'node:child_process';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { chownSync, mkdirSync } from 'node:fs';
import { isIPv6 } from 'node:net';
import { join, resolve } from 'node:path';
import {
  CLUSTER_ROLES,
  type ClusterRole,
  DEFAULT_PORTS,
  type FirstHostOptions,
  type HostOptions,
  type HostReport,
  type JoinOptions,
  NODE_ROLES,
} from '../../api/cluster-options.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { formatCount, quoteForShell } from '../../base/format.ts';
import { isAnyAddress } from '../../base/net/addresses.ts';
import { RECOVERY_KEY_FILE_NAME } from '../../orchestration/storage/platform-keys.ts';
import { writeKeys } from '../kubernetes/keys-secret.ts';
import { dialLeader, resolveAll } from '../link/dial-leader.ts';
import { decodeJoinToken, issueJoinToken, type JoinToken } from '../link/join-token.ts';
import { readNodeFile } from '../link/node-file.ts';
import { distinctAddresses, formatAddress, SAFEKEEPER_COUNT } from '../link/protocol.ts';
import { assertSameStore, openClusterKeys } from '../roles/control-directory.ts';
import { type HostGrant, type HostRequest, type Variables, variablesOfRoles } from '../roles/control-hosts.ts';
import { assertCanListen } from '../roles/role.ts';
import { addVariables, readVariables } from './env-files.ts';
import { ForegroundHost } from './foreground-host.ts';
import { EXECUTABLE, type HostRunner, type RoleUser } from './host-runner.ts';
import { systemdHost } from './systemd-host.ts';

/** The port of the proxy's `/readyz`, for load balancers. */
const PROXY_HEALTH_PORT = 55_435;

export async function setUpFirstHost(options: FirstHostOptions, report: (report: HostReport) => void): Promise<void> {
  const { host, objectStore, proxyAddress, foregroundDir } = options;
  const runner = runnerOf(options);
  const roles = CLUSTER_ROLES.filter((role) => role === 'control' || (options.roles?.includes(role) ?? true));
  await assertUsableAddress(runner, host);
  const dataDir = runner.dataDirOf('control');
  const earlier = readNodeFile(dataDir, 'control');
  assertNoOtherCluster(runner, earlier?.authority.cert);
  const user = await runner.prepare();
  if (earlier?.objectStore === undefined) await initializeAs(user, dataDir, options);
  else assertSameStore(earlier.objectStore.url, objectStore);
  // An earlier attempt may have ended before the operator saved the key.
  if (earlier?.objectStore === undefined || readVariables(runner.configDir, 'control') === undefined)
    await options.onCreated(join(dataDir, RECOVERY_KEY_FILE_NAME));
  const { issuer } = await openClusterKeys(dataDir);
  const environment = { ...process.env, ...(proxyAddress && { STRATA_PROXY_ADDRESS: formatAddress(proxyAddress) }) };
  const control = { host, port: DEFAULT_PORTS.control };
  configure(runner, host, [control], await variablesOfRoles(roles, issuer, environment));
  const started = await startRoles(runner, host, earlier?.objectStore === undefined ? [] : undefined);
  // Print the join command, which contains a secret token, unless this is a restart in the foreground. The output of a
  // foreground process is often logged.
  const printsToken = foregroundDir === undefined || earlier?.objectStore === undefined;
  const token = await issueJoinToken(issuer, 'host');
  const flags = foregroundDir === undefined ? [] : ['--foreground', '--data-dir', resolve(foregroundDir)];
  const words = [EXECUTABLE, 'cluster', 'join', withLearned(runner, [control]).map(formatAddress).join(), ...flags];
  const joinCommand = `STRATA_JOIN_TOKEN=${token} ${words.map(quoteForShell).join(' ')}`;
  report({ ...started, joinCommand: printsToken ? joinCommand : undefined });
  await runner.finish();
}

export async function joinHost(options: JoinOptions, report: (report: HostReport) => void): Promise<void> {
  const runner = runnerOf(options);
  const configured = CLUSTER_ROLES.filter((role) => readVariables(runner.configDir, role) !== undefined);
  const roles = options.roles ?? (configured.length > 0 ? configured : CLUSTER_ROLES);
  let host = options.host ?? readVariables(runner.configDir, 'host')?.['STRATA_NODE_HOST'];
  if (host !== undefined) await assertUsableAddress(runner, host);
  const token = options.joinToken === undefined ? undefined : decodeJoinToken(options.joinToken, 'host');
  if (token !== undefined) assertNoOtherCluster(runner, token.roots);
  const granted = await requestGrant(withLearned(runner, options.control), token, { roles }).catch((error: unknown) => {
    // If the request fails, continue with the stored configuration, provided that it covers all requested roles. A
    // configured host must be able to start while the leading control plane is down, and after its join token has
    // expired.
    if (host === undefined || !roles.every((role) => configured.includes(role))) throw error;
    if (token !== undefined) console.error(`${toStrataError(error).message}; using the stored configuration`);
  });
  if (granted !== undefined) {
    const { grant, leader } = granted;
    host ??= await addressTowards(leader);
    await runner.prepare();
    const controlDir = runner.dataDirOf('control');
    // Skip storing the cluster's keys if the control plane is already configured. Its `control.env` is written after
    // the keys, so that file shows that they are complete.
    const hasKeys = configured.includes('control') && readNodeFile(controlDir, 'control') !== undefined;
    if (grant.keys !== undefined && !hasKeys) storeKeys(controlDir, grant.keys);
    configure(runner, host, [...options.control, ...grant.controlAddresses], grant.variables);
  }
  report(await startRoles(runner, host!, granted?.grant.nodes));
  await runner.finish();
}

/** Returns the control plane addresses `given`, followed by those that this host's nodes have stored. */
function withLearned(runner: HostRunner, given: readonly ServiceAddress[]): ServiceAddress[] {
  const learned = NODE_ROLES.flatMap((role) => readNodeFile(runner.dataDirOf(role), role)?.controlAddresses ?? []);
  return distinctAddresses([...given, ...learned]);
}

function runnerOf({ foregroundDir }: HostOptions): HostRunner {
  return foregroundDir === undefined ? systemdHost() : new ForegroundHost(foregroundDir);
}

async function assertUsableAddress({ configDir }: HostRunner, host: string): Promise<void> {
  const stored = readVariables(configDir, 'host')?.['STRATA_NODE_HOST'] ?? host;
  if (stored !== host) {
    const next = `use that address, or edit ${join(configDir, 'host.env')}`;
    throw new StrataError('conflict', `this host was set up with --host ${stored}, not ${host}: ${next}`);
  }
  if (isAnyAddress(host)) {
    const next = 'set it to the address at which the other hosts reach this one';
    throw new StrataError('bad-request', `--host ${host} stands for all addresses: ${next}`);
  }
  await assertCanListen({ host, port: 0 }, '--host');
}

/** Throws if a data directory belongs to a cluster whose root certificate is not `roots`. */
function assertNoOtherCluster(runner: HostRunner, roots: string | undefined): void {
  for (const role of CLUSTER_ROLES) {
    const dataDir = runner.dataDirOf(role);
    const found =
      role === 'control'
        ? readNodeFile(dataDir, role)?.authority.cert
        : readNodeFile(dataDir, role)?.member?.credentials.trust.roots;
    if (found === undefined || found.trim() === roots?.trim()) continue;
    const next = `if its data is no longer needed, stop the roles and remove their directories and ${runner.configDir}`;
    throw new StrataError('conflict', `${dataDir} belongs to an existing cluster other than this one: ${next}`);
  }
}

/**
 * Runs `strata cluster init` as the user of the roles. That user then owns the files, and has proved that it can use
 * the metadata database and the bucket.
 */
async function initializeAs(user: RoleUser | undefined, dataDir: string, options: FirstHostOptions): Promise<void> {
  const { backup, recovery, objectStore, domain, state } = options;
  mkdirSync(dataDir, { recursive: true, mode: 0o700 });
  if (user !== undefined) chownSync(dataDir, user.uid, user.gid);
  // The key goes through standard input, because the user of the roles may be unable to read the operator's file.
  const recover = recovery && [
    'recover',
    '--key-file',
    '-',
    ...(recovery.acceptsTakeover ? ['--accept-takeover'] : []),
    ...(recovery.acceptsDamage ? ['--accept-loss'] : []),
  ];
  const args = [
    ...['cluster', ...(recover ?? (backup === undefined ? ['init'] : ['load', resolve(backup)]))],
    ...['--data-dir', dataDir, '--object-store', objectStore, ...(domain === undefined ? [] : ['--domain', domain])],
    ...(options.encrypts === undefined ? [] : [options.encrypts ? '--encrypt' : '--no-encrypt']),
  ];
  const child = spawn(EXECUTABLE, args, {
    ...(user && { uid: user.uid, gid: user.gid, cwd: '/' }),
    env: { ...process.env, STRATA_STATE: state, ...(user && { HOME: user.home }) },
    stdio: ['pipe', 'ignore', 'inherit'],
  });
  child.stdin?.on('error', () => {}).end(recovery?.recoveryKey);
  const [code] = (await once(child, 'exit').catch((error: unknown) => {
    const next = 'install Strata in a directory that all users can read, such as /opt/strata';
    throw new StrataError('bad-request', `the user of the roles cannot run ${EXECUTABLE}: ${next}`, { cause: error });
  })) as [number | null];
  if (code === 0) return;
  throw new StrataError('bad-request', 'could not create the cluster: correct the error above, and repeat the command');
}

async function requestGrant(
  control: readonly ServiceAddress[],
  token: JoinToken | undefined,
  request: HostRequest,
): Promise<{ readonly grant: HostGrant; readonly leader: ServiceAddress }> {
  const newToken = 'run "strata cluster token host" on a control plane, and put the result in STRATA_JOIN_TOKEN';
  if (token === undefined) throw new StrataError('bad-request', `this host needs a join token: ${newToken}`);
  try {
    const { address, connection } = await dialLeader(await resolveAll(control), token, {});
    const { result } = await connection.call('prepareHost', request).finally(() => connection.close());
    return { grant: result as HostGrant, leader: address };
  } catch (cause) {
    const { code, message } = toStrataError(cause);
    const next = code === 'unavailable' ? 'check that the leading control plane is at this address' : newToken;
    const where = control.map(formatAddress).join(' or ');
    throw new StrataError(code, `could not join the cluster at ${where}: ${message}; ${next}`, { cause });
  }
}

/** Returns the address from which this host reaches `peer`. Connecting a UDP socket sends no packet. */
async function addressTowards(peer: ServiceAddress): Promise<string> {
  const socket = createSocket(isIPv6(peer.host) ? 'udp6' : 'udp4');
  try {
    socket.connect(peer.port, peer.host);
    await once(socket, 'connect');
    return socket.address().address;
  } finally {
    socket.close();
  }
}

/**
 * Fills the data directory of a standby control plane. Under systemd, the directory then belongs to root, which makes
 * systemd hand it and its files to the unit's user.
 */
function storeKeys(dataDir: string, keys: Record<string, string>): void {
  mkdirSync(dataDir, { recursive: true, mode: 0o700 });
  chownSync(dataDir, process.geteuid!(), process.getegid!());
  writeKeys(dataDir, { data: keys });
}

function configure(
  { configDir }: HostRunner,
  host: string,
  control: readonly ServiceAddress[],
  variables: HostGrant['variables'],
): void {
  const addresses = distinctAddresses(control).map(formatAddress).join();
  addVariables(configDir, 'host', { STRATA_NODE_HOST: host, STRATA_CONTROL_ADDRESS: addresses });
  for (const role of CLUSTER_ROLES) {
    const health: Variables = role === 'proxy' ? { STRATA_HEALTH_PORT: String(PROXY_HEALTH_PORT) } : {};
    if (variables[role] !== undefined) addVariables(configDir, role, { ...variables[role], ...health });
  }
}

/**
 * Starts the roles that are configured on this host. Roles other than the control plane and the safekeeper depend on
 * other nodes. They are awaited only if the cluster is known to have enough safekeepers, a pageserver and an agent.
 * `others` lists the nodes that have joined, and is undefined if they are unknown.
 */
async function startRoles(
  runner: HostRunner,
  host: string,
  others: HostGrant['nodes'] | undefined,
): Promise<HostReport> {
  const roles = CLUSTER_ROLES.filter((role) => readVariables(runner.configDir, role) !== undefined);
  const nodes = [...(others ?? []).filter((node) => node.host !== host), ...roles.map((role) => ({ role }))];
  const countOf = (role: ClusterRole): number => nodes.filter((node) => node.role === role).length;
  const lacking = SAFEKEEPER_COUNT - countOf('safekeeper');
  const missing = [
    ...(lacking > 0 ? [formatCount(lacking, 'more safekeeper', 'more safekeepers')] : []),
    ...(countOf('pageserver') === 0 ? ['a pageserver'] : []),
    ...(countOf('agent') === 0 ? ['an agent'] : []),
  ];
  const isIndependent = (role: ClusterRole): boolean => role === 'control' || role === 'safekeeper';
  // When a foreground host restarts, do not wait for each role to become ready. After a reboot, the control plane may
  // be unable to start yet, and must not hold up the other roles.
  const isRestart = others === undefined && runner instanceof ForegroundHost;
  for (const role of roles.filter(isIndependent)) await runner.start([role], !isRestart);
  const rest = roles.filter((role) => !isIndependent(role));
  if (rest.length > 0) await runner.start(rest, others !== undefined && missing.length === 0);
  const controlDir = roles.includes('control') ? runner.dataDirOf('control') : undefined;
  return { host, roles, configDir: runner.configDir, controlDir, missing: others === undefined ? [] : missing };
}
