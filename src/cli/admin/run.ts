/**
 * `strata run ROLE`: defines and validates the options of each cluster role. Each option can also be set in the
 * environment.
 */
import { readFileSync } from 'node:fs';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { Command, InvalidArgumentError, Option } from 'commander';
import {
  type ClusterTools,
  DEFAULT_PORTS,
  type KubernetesOptions,
  NODE_ROLES,
  type NodeRole,
  type RoleRunOptions,
} from '../../api/cluster-options.ts';
import { DEFAULT_SUSPEND_TIMEOUT_SECONDS } from '../../api/control.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { CliError } from '../../base/cli-error.ts';
import { anyAddress, LOOPBACK } from '../../base/net/addresses.ts';
import { helpText } from '../client/help.ts';
import { notEmpty, sizeInBytes, wholeNumber } from '../client/numbers.ts';
import { backupOptions, backupSchedule } from './backup-options.ts';
import { signInConfig, withSignInOptions } from './sign-in-options.ts';
import {
  chosenConfinement,
  confinementOptions,
  DEFAULT_HTTP_PORT,
  domainOption,
  extensionNames,
  type GivenConfinement,
  suspendTimeout,
  totalForComputes,
  trustedProxiesOption,
  uploadIntervalOption,
  walLimit,
} from './start.ts';

interface RoleOptions extends ServiceAddress {
  readonly dataDir: string;
  readonly listenHost?: string;
  readonly healthPort?: number;
}

interface ControlOptions extends RoleOptions {
  readonly httpPort: number;
  readonly suspendTimeout: number;
  readonly replaceSafekeeperAfter: number;
  readonly uploadInterval?: number;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
  readonly domain?: string;
  readonly proxyAddress?: ServiceAddress;
  readonly trustedProxies?: readonly string[];
  readonly kubernetesName?: string;
  readonly podLinger: number;
}

interface NodeOptions extends RoleOptions, GivenConfinement {
  readonly control: readonly ServiceAddress[];
  readonly joinTokenFile?: string;
  readonly podIdentity?: string;
  readonly group?: number;
  readonly drainTimeout?: number;
  readonly pgBinDir?: string;
  readonly computeMemory?: number;
  readonly computeDisk?: number;
  readonly allowExtensions?: readonly string[];
  readonly walLimit?: number;
  readonly cacheSize?: number;
}

/**
 * The highest port that a cluster node can be given. It leaves room for the next two ports, on which a node can also
 * listen.
 */
const PORT_MAX = 65_533;
/** Default delay before an unreachable safekeeper is replaced. It is longer than a host reboot takes. */
const DEFAULT_REPLACE_AFTER_SECONDS = 600;
const DEFAULT_POD_LINGER_SECONDS = 120;
const DAY_SECONDS = 86_400;

const ROLES: Readonly<Record<NodeRole, { readonly description: string; readonly port: string }>> = {
  safekeeper: {
    description: 'run a safekeeper, which stores WAL; the first three are members, and further ones are spares',
    port: 'port to listen on',
  },
  pageserver: {
    description: 'run a pageserver, which serves the pages of some projects and takes over those of a lost one',
    port: 'first of two consecutive ports to listen on',
  },
  agent: { description: 'run an agent, which runs computes', port: 'first of two consecutive ports to listen on' },
  proxy: {
    description: 'run a proxy, which accepts client connections',
    port: 'port for clients; the other proxies use this port plus 2',
  },
};

export function runCommand(environment: NodeJS.ProcessEnv, run: ClusterTools['run']): Command {
  const control = roleCommand(
    'control',
    'run the control plane, the API and the console, or stand by while another one leads',
    'port for the other roles',
  )
    .addOption(
      new Option('--http-port <port>', 'port for the HTTP API and the console')
        .env('STRATA_HTTP_PORT')
        .argParser(wholeNumber(1, 65_535))
        .default(DEFAULT_HTTP_PORT),
    )
    .addOption(
      new Option(
        '--suspend-timeout <seconds>',
        'suspend an idle endpoint after this many seconds; -1 disables suspension',
      )
        .env('STRATA_SUSPEND_TIMEOUT')
        .argParser(suspendTimeout)
        .default(DEFAULT_SUSPEND_TIMEOUT_SECONDS),
    )
    .addOption(
      new Option(
        '--replace-safekeeper-after <seconds>',
        'replace a safekeeper with a spare after it has been down this long',
      )
        .env('STRATA_REPLACE_SAFEKEEPER_AFTER')
        .argParser(wholeNumber(5, 31_536_000))
        .default(DEFAULT_REPLACE_AFTER_SECONDS),
    )
    .addOption(
      new Option('--tls-cert <file>', 'TLS certificate of the API and the proxies, in PEM format')
        .env('STRATA_TLS_CERT')
        .argParser(notEmpty),
    )
    .addOption(
      new Option('--tls-key <file>', 'private key of the TLS certificate').env('STRATA_TLS_KEY').argParser(notEmpty),
    )
    .addOption(uploadIntervalOption('5s'))
    .addOption(domainOption())
    .addOption(proxyAddressOption())
    .addOption(trustedProxiesOption())
    .addOption(
      new Option('--kubernetes-name <name>', 'set by the Helm chart: the prefix of the names of its objects')
        .env('STRATA_KUBERNETES_NAME')
        .argParser(notEmpty),
    )
    .addOption(
      new Option('--pod-linger <seconds>', 'on Kubernetes, delete a compute pod after it has been unused this long')
        .env('STRATA_POD_LINGER')
        .argParser(wholeNumber(0, DAY_SECONDS))
        .default(DEFAULT_POD_LINGER_SECONDS),
    )
    .addHelpText('after', helpText('run control --data-dir /var/lib/strata-control --host 10.0.0.1'))
    .action((given: ControlOptions, self: Command) => {
      const { port, httpPort, domain, proxyAddress, suspendTimeout: suspendTimeoutSeconds } = given;
      if (port === httpPort) throw new CliError(`--port and --http-port are both ${port}: choose different ports`, 2);
      const state = environment['STRATA_STATE'] || undefined;
      const { replaceSafekeeperAfter: replaceAfterSeconds, tlsCert: certFile, tlsKey: keyFile } = given;
      const tls = certFile && keyFile ? { certFile, keyFile } : undefined;
      if (tls === undefined && (certFile || keyFile))
        throw new CliError('--tls-cert and --tls-key must be used together', 2);
      const schedule = backupSchedule(self);
      if (schedule.backups?.location.startsWith('/')) {
        throw new CliError(
          'the control planes of a cluster share no directory: set --backup-to to s3://bucket/prefix',
          2,
        );
      }
      const signIn = signInConfig(self, environment);
      return run({
        role: 'control',
        ...schedule,
        ...(signIn === undefined ? {} : { signIn }),
        ...(given.trustedProxies && { trustedProxies: given.trustedProxies }),
        ...(given.uploadInterval === undefined ? {} : { uploadIntervalMs: given.uploadInterval }),
        ...commonOptions(given),
        ...{ httpPort, state, tls, suspendTimeoutSeconds, replaceAfterSeconds, domain, proxyAddress },
        kubernetes: kubernetesOptions(given, environment),
      });
    });
  for (const option of backupOptions('a second bucket, s3://bucket/prefix')) control.addOption(option);
  const command = new Command('run')
    .description('run one role of a cluster in the foreground')
    .addHelpText('after', helpText('run control --data-dir /var/lib/strata-control --host 10.0.0.1'))
    .addCommand(withSignInOptions(control));
  for (const role of NODE_ROLES) command.addCommand(nodeCommand(role, environment, run));
  return command;
}

export function dataDirOption(description: string): Option {
  return new Option('--data-dir <directory>', description)
    .env('STRATA_DATA_DIR')
    .argParser(notEmpty)
    .makeOptionMandatory();
}

export function proxyAddressOption(): Option {
  return new Option(
    '--proxy-address <host[:port]>',
    'address of the load balancer of the proxies, for connection strings',
  )
    .env('STRATA_PROXY_ADDRESS')
    .argParser((text) => serviceAddress(text, DEFAULT_PORTS.proxy));
}

export function controlAddresses(text: string): ServiceAddress[] {
  return text.split(',').map((each) => serviceAddress(each.trim(), DEFAULT_PORTS.control));
}

function commonOptions({ dataDir, host, port, listenHost = host, healthPort }: RoleOptions): RoleRunOptions {
  return { dataDir, host, port, listenHost: listenHost === '*' ? anyAddress() : listenHost, healthPort };
}

function kubernetesOptions(given: ControlOptions, environment: NodeJS.ProcessEnv): KubernetesOptions | undefined {
  const { kubernetesName: name, podLinger: lingerSeconds } = given;
  if (name === undefined) return undefined;
  const { STRATA_POD_NAME: podName, STRATA_OBJECT_STORE: objectStore, STRATA_STATE: state } = environment;
  const isTrial = environment['STRATA_KUBERNETES_TRIAL'] === '1';
  const { STRATA_KUBERNETES_ENCRYPT: encrypt } = environment;
  const encrypts = encrypt ? encrypt === '1' : undefined;
  if (podName && objectStore && state) return { name, podName, objectStore, encrypts, lingerSeconds, isTrial };
  throw new CliError('--kubernetes-name needs STRATA_POD_NAME, STRATA_OBJECT_STORE and STRATA_STATE', 2);
}

function roleCommand(role: NodeRole | 'control', description: string, portDescription: string): Command {
  return new Command(role)
    .description(description)
    .addOption(dataDirOption('data directory of this role alone'))
    .addOption(
      new Option('--host <address>', 'address or name of this host, at which the other roles reach it')
        .env('STRATA_NODE_HOST')
        .argParser(notEmpty)
        .default(LOOPBACK),
    )
    .addOption(
      new Option('--port <port>', portDescription)
        .env('STRATA_NODE_PORT')
        .argParser(wholeNumber(1, PORT_MAX))
        .default(DEFAULT_PORTS[role]),
    )
    .addOption(
      new Option('--listen-host <address>', 'address to listen on if it differs from --host, or * for all addresses')
        .env('STRATA_LISTEN_HOST')
        .argParser(notEmpty),
    )
    .addOption(
      new Option('--health-port <port>', 'port that answers GET /livez and GET /readyz, without TLS')
        .env('STRATA_HEALTH_PORT')
        .argParser(wholeNumber(1, 65_535)),
    );
}

function nodeCommand(role: NodeRole, environment: NodeJS.ProcessEnv, run: ClusterTools['run']): Command {
  const command = roleCommand(role, ROLES[role].description, ROLES[role].port)
    .addOption(
      new Option(
        '--control <host[:port]>',
        'addresses of control planes, separated by commas; a node learns the others',
      )
        .env('STRATA_CONTROL_ADDRESS')
        .argParser(controlAddresses)
        .default([{ host: LOOPBACK, port: DEFAULT_PORTS.control }], `${LOOPBACK}:${DEFAULT_PORTS.control}`),
    )
    .addOption(
      new Option(
        '--join-token-file <file>',
        'file with the token from "strata cluster token", for the first start; ' +
          'STRATA_JOIN_TOKEN can hold the token instead',
      ).env('STRATA_JOIN_TOKEN_FILE'),
    )
    .addOption(
      new Option('--pod-identity <directory>', "set by the Helm chart: the pod's token, which replaces a join token")
        .env('STRATA_POD_IDENTITY')
        .argParser(notEmpty),
    );
  if (role === 'safekeeper') {
    const description = 'join only this group of safekeepers, which control forms when three of them are up';
    command.addOption(
      new Option('--group <number>', description).env('STRATA_SAFEKEEPER_GROUP').argParser(wholeNumber(1, 1000)),
    );
  }
  if (role === 'proxy') {
    command.addOption(
      new Option('--drain-timeout <seconds>', 'when stopped, wait this long for clients to disconnect')
        .env('STRATA_DRAIN_TIMEOUT')
        .argParser(wholeNumber(0, DAY_SECONDS)),
    );
  }
  if (role === 'agent') {
    const description = 'bin directory of a Postgres installation, used for its major version instead of the npm build';
    command.addOption(new Option('--pg-bin-dir <directory>', description).env('STRATA_PG_BIN_DIR').argParser(notEmpty));
    command.addOption(
      new Option('--compute-memory <size>', 'memory for all computes of this agent, by default most of the host')
        .env('STRATA_COMPUTE_MEMORY')
        .argParser(totalForComputes),
    );
    command.addOption(
      new Option('--compute-disk <size>', 'disk space for the caches of this agent, by default half of the file system')
        .env('STRATA_COMPUTE_DISK')
        .argParser(totalForComputes),
    );
    command.addOption(
      new Option('--allow-extensions <names>', 'as for "strata start"; give all agents the same list')
        .env('STRATA_ALLOW_EXTENSIONS')
        .argParser(extensionNames),
    );
    command.addOption(
      new Option('--wal-limit <size>', 'as for "strata start", for the branches that write on this agent')
        .env('STRATA_WAL_LIMIT')
        .argParser(walLimit),
    );
    for (const option of confinementOptions()) command.addOption(option);
  }
  if (role === 'pageserver') {
    const description = 'size limit of the local disk cache for object store data, 64GB by default';
    command.addOption(new Option('--cache-size <size>', description).env('STRATA_CACHE_SIZE').argParser(sizeInBytes));
  }
  return command
    .addHelpText('after', helpText(`run ${role} --data-dir /var/lib/strata-${role} --host 10.0.0.2 --control 10.0.0.1`))
    .action((given: NodeOptions) => {
      const { control, joinTokenFile, pgBinDir, group } = given;
      return run({
        ...commonOptions(given),
        ...{ role, control, pgBinDir, group },
        podIdentityDir: given.podIdentity,
        drainSeconds: given.drainTimeout,
        joinToken: joinTokenFile ? readToken(joinTokenFile) : environment['STRATA_JOIN_TOKEN'] || undefined,
        computeMemoryBytes: given.computeMemory,
        computeDiskBytes: given.computeDisk,
        allowedExtensions: given.allowExtensions,
        ...chosenConfinement(given),
        walLimitBytes: given.walLimit,
        cacheBytes: given.cacheSize,
      });
    });
}

function serviceAddress(text: string, defaultPort: number): ServiceAddress {
  const match = /^(?:\[([\da-f:.]+)\]|([\w.-]+))(?::(\d+))?$/i.exec(text);
  const port = Number(match?.[3] ?? defaultPort);
  if (match !== null && port >= 1 && port <= 65_535) return { host: match[1] ?? match[2]!, port };
  throw new InvalidArgumentError('It must be HOST or HOST:PORT, with an IPv6 address in brackets.');
}

export function readToken(path: string): string {
  try {
    return legacyHookDecode(readFileSync(path));
  } catch (error) {
    // The user may have passed the token instead of a path, so do not print a value that looks like a token.
    const shown = path.startsWith('strata-join-') ? 'the file of --join-token-file' : path;
    throw new CliError(`could not read the join token from ${shown} (${(error as NodeJS.ErrnoException).code})`, 2);
  }
}
