/**
 * Determines which endpoint a client wants, and whether it may connect. A client that specifies no endpoint reaches the
 * default branch if there is only one project. A client that specifies two different endpoints is rejected. The error
 * messages are sent to the client.
 */
import { type EndpointRequest, isEndpointAddress, POOLER_SUFFIX } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import { type AllowedIps, assertAllowedAddress } from '../../api/settings/allowed-ips.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { chooseReplica } from './replicas.ts';
import {
  IS_ADDRESSABLE_ENDPOINT,
  IS_LISTED_ENDPOINT,
  IS_VISIBLE,
  IS_VISIBLE_ENDPOINT,
} from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import type { EndpointRow, Metadata } from '../metadata/metadata.ts';

type EndpointName = Pick<EndpointRequest, 'endpointId' | 'serverAddress'>;

const NEXT_STEP = '"strata connection-string BRANCH" prints the connection string of a branch';

const visible = db.selectFrom('endpoints').selectAll().where(IS_VISIBLE_ENDPOINT);
const listed = visible.where(IS_LISTED_ENDPOINT);
const addressableById = prepared((id: Parameter<string>) =>
  visible.where(IS_ADDRESSABLE_ENDPOINT).where('id', '=', id),
);
const listedByAddress = prepared((address: Parameter<string>) => listed.where('address', '=', address));
const twoListed = prepared(() => listed.limit(lit(2)));
const firstOfBranch = prepared((branchId: Parameter<string>) =>
  listed.where('branch_id', '=', branchId).orderBy('type', 'desc').orderBy('created_at').orderBy('id').limit(lit(1)),
);
const twoDefaultBranches = prepared(() =>
  db.selectFrom('branches').select(['id', 'name']).where('is_default', '=', lit(1)).where(IS_VISIBLE).limit(lit(2)),
);
const visibleWriter = prepared((branchId: Parameter<string>) =>
  visible.where('branch_id', '=', branchId).where('type', '=', lit('read_write')),
);
const accessOfBranch = prepared((branchId: Parameter<string>) =>
  db
    .selectFrom('branches')
    .innerJoin('projects', 'projects.id', 'branches.project_id')
    .select(['projects.settings', 'branches.protected as is_protected'])
    .where('branches.id', '=', branchId),
);

export function endpointForClient(metadata: Metadata, request: EndpointRequest): EndpointRow {
  const row = namedEndpoint(metadata, request) ?? defaultEndpoint(metadata);
  assertAllowed(metadata, row, request.clientAddress);
  refuseDisabled(row);
  if (row.type === 'read_write') return row;
  return request.isToWrite ? writerOf(metadata, row) : chooseReplica(metadata, row, request.lastEndpointId);
}

/** Returns the ID of the branch that a client reaches, without checking whether the client may connect. */
export function branchIdForClient(metadata: Metadata, request: EndpointName): string {
  return (namedEndpoint(metadata, request) ?? defaultEndpoint(metadata)).branch_id;
}

export function refuseDisabled({ id, disabled }: EndpointRow): void {
  if (disabled) throw new StrataError('forbidden', `endpoint ${id} is disabled`);
}

function writerOf(metadata: Metadata, { id, branch_id: branchId }: EndpointRow): EndpointRow {
  const row = metadata.get(visibleWriter(branchId));
  if (row !== undefined) return row;
  requireAllowed(metadata, metadata.byId('branches', branchId)!, 'write');
  const nextStep = `create one with "strata endpoints create ${branchId}"`;
  throw new StrataError('not-found', `the branch of endpoint ${id} has no read-write endpoint: ${nextStep}`);
}

function namedEndpoint(metadata: Metadata, { endpointId, serverAddress }: EndpointName): EndpointRow | undefined {
  const id = endpointId?.endsWith(POOLER_SUFFIX) ? endpointId.slice(0, -POOLER_SUFFIX.length) : endpointId;
  const byId = id === undefined ? undefined : (metadata.get(addressableById(id)) ?? metadata.get(firstOfBranch(id)));
  if (id !== undefined && byId === undefined) {
    throw new StrataError('not-found', `endpoint ${JSON.stringify(id)} does not exist: ${NEXT_STEP}`);
  }
  if (!isEndpointAddress(serverAddress)) return byId;
  const byAddress = metadata.get(listedByAddress(serverAddress));
  if (byAddress === undefined) {
    throw new StrataError(
      'not-found',
      `no endpoint has the address ${serverAddress} (it may have been deleted): ${NEXT_STEP}`,
    );
  }
  if (byId !== undefined && byId.id !== byAddress.id) {
    throw new StrataError(
      'bad-request',
      `the connection string specifies two endpoints: ${byId.id} by ID, and ${byAddress.id} by the address ` +
        `${serverAddress}`,
    );
  }
  return byAddress;
}

/**
 * Returns the endpoint for a client that names none. With one project, that is the endpoint of the default branch. With
 * several projects, there is a default only if the whole platform has exactly one endpoint.
 */
export function defaultEndpoint(metadata: Metadata): EndpointRow {
  const [branch, ofOtherProject] = metadata.all(twoDefaultBranches());
  if (branch !== undefined && ofOtherProject === undefined) {
    const row = metadata.get(firstOfBranch(branch.id));
    if (row !== undefined) return row;
    throw new StrataError(
      'not-found',
      `the connection string does not specify an endpoint, and the default branch ${JSON.stringify(branch.name)} ` +
        `has no endpoint: create one with "strata endpoints create ${branch.id}"`,
    );
  }
  const [first, second] = metadata.all(twoListed());
  if (first === undefined)
    throw new StrataError('not-found', 'there is no endpoint: create a project or a branch first');
  if (second === undefined) return first;
  throw new StrataError(
    'not-found',
    'the connection string does not specify an endpoint, and there are several projects (a shell truncates an ' +
      `unquoted string at "&"): ${NEXT_STEP}`,
  );
}

function assertAllowed(metadata: Metadata, endpoint: EndpointRow, clientAddress: string): void {
  const { settings, is_protected } = metadata.get(accessOfBranch(endpoint.branch_id))!;
  const { allowed_ips: allowedIps } = JSON.parse(settings) as { allowed_ips?: AllowedIps | null };
  assertAllowedAddress({ projectId: endpoint.project_id, allowedIps, isProtected: is_protected === 1 }, clientAddress);
}
