/**
 * The control plane's part in `strata cluster join`: it gives a new host what its roles need to start. A host token
 * therefore grants everything that the cluster's keys do, until it expires.
 */
import { CLUSTER_ROLES, type ClusterRole } from '../../api/cluster-options.ts';
import type { ServiceAddress } from '../../api/process-config.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { allow, type RpcMethod } from '../../base/net/rpc.ts';
import type { Issuer } from '../../base/trust/issuer.ts';
import { readKeys } from '../kubernetes/keys-secret.ts';
import { issueJoinToken } from '../link/join-token.ts';
import type { LinkServer } from '../link/link-server.ts';

export type Variables = Readonly<Record<string, string>>;

export interface HostRequest {
  readonly roles: readonly ClusterRole[];
}

export interface HostGrant {
  /** The environment variables of each requested role. Those of a node role include its join token. */
  readonly variables: Partial<Record<ClusterRole, Variables>>;
  /** The cluster's key files. Present if the host runs a control plane. */
  readonly keys?: Record<string, string> | undefined;
  readonly controlAddresses: readonly ServiceAddress[];
  /** The nodes that have joined so far. */
  readonly nodes: readonly { readonly role: ClusterRole; readonly host: string }[];
}

interface HostMethodOptions {
  readonly link: LinkServer;
  readonly issuer: Issuer;
  readonly dataDirectory: string;
  readonly log: Logger;
}

const OF_BUCKET = /^(?:AWS_\w+|NODE_EXTRA_CA_CERTS)$/;
const OF_CONTROL = new RegExp(
  '^(?:PG(?:PASSWORD|PASSFILE|SSL\\w+)|' +
    'STRATA_(?:PROXY_ADDRESS|DOMAIN|PUBLIC_URL|OIDC_\\w+|TLS_CERT|TLS_KEY|' +
    'SUSPEND_TIMEOUT|REPLACE_SAFEKEEPER_AFTER|UPLOAD_INTERVAL|BACKUP_(?:TO|INTERVAL|KEEP)))$',
);

/** Returns the RPC method `prepareHost`: HostRequest → HostGrant. */
export function hostMethod({ link, issuer, dataDirectory, log }: HostMethodOptions): RpcMethod {
  return allow(['join'], async (request: HostRequest, { claims }) => {
    if (claims.scope !== 'join' || claims.role !== 'control') {
      throw new StrataError('forbidden', 'the join token is for one role: use "strata cluster token host"');
    }
    const roles = CLUSTER_ROLES.filter((role) => request.roles.includes(role));
    log.info({ roles }, 'a host is joining');
    const result: HostGrant = {
      variables: await variablesOfRoles(roles, issuer, process.env),
      keys: roles.includes('control') ? readKeys(dataDirectory) : undefined,
      controlAddresses: link.controlAddresses,
      nodes: link.nodes().map(({ row: { role, host } }) => ({ role, host })),
    };
    return { result };
  });
}

/** Returns a join token for each node, and the variables of `environment` that each role shares with all hosts. */
export async function variablesOfRoles(
  roles: readonly ClusterRole[],
  issuer: Issuer,
  environment: NodeJS.ProcessEnv,
): Promise<HostGrant['variables']> {
  const matching = (pattern: RegExp): Variables =>
    Object.fromEntries(Object.entries(environment).filter(([name, value]) => value && pattern.test(name))) as Variables;
  const variablesOf = async (role: ClusterRole): Promise<Variables> => ({
    ...(role === 'agent' || role === 'proxy' ? {} : matching(OF_BUCKET)),
    ...(role === 'control' ? matching(OF_CONTROL) : { STRATA_JOIN_TOKEN: await issueJoinToken(issuer, role) }),
  });
  return Object.fromEntries(await Promise.all(roles.map(async (role) => [role, await variablesOf(role)] as const)));
}
