/**
 * API routes and schemas for the caller's account and organization, for API keys and the recovery key, and for the
 * audit log.
 */
import type { Static } from 'typebox';
import { AUDIT_KINDS } from '../access/audit-kinds.ts';
import { API_KEY_SCOPES, PROJECT_ROLES } from '../access/policy.ts';
import { described, enumOf, exactObject, list, map, object, orNull, record } from './json-schema.ts';
import { displayName, expiry, id, limitUpTo1000 } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { quotaRequest } from './team/quotas.ts';
import { seenPassword, withdrawal, withdrawalFields } from './team/users.ts';
import { anyObject, count, cursorPagination, flag, integer, text, time } from './values.ts';

const keyFields = { id: count, name: text, created_at: time };
const optionalKeyFields = {
  last_used_at: time,
  /** The API key's scope. Absent for the scope `all`. Not in Neon's API. */
  scope: enumOf('metrics', 'read'),
  project_id: text,
  /** The fields `expires_at` and `sandbox` are not in Neon's API. */
  expires_at: time,
  parent_key_id: described(count, 'The key with which this key was created, and with which it ends'),
  wal_timeline_id: described(text, 'Present for a key that can only stream the WAL of this timeline'),
  sandbox: record(
    { branch_id: text, max_branches: count, branch_ttl_seconds: count },
    { outbound_connections: described(flag, 'Present and false if allowing outbound connections is rejected') },
  ),
};

const apiKey = record(
  { ...keyFields, last_used_from_addr: text, created_by: record({ id: text, name: text, image: text }) },
  optionalKeyFields,
);
export type ApiKey = Static<typeof apiKey>;

/** The response to creating an API key. No other response contains the key's secret. */
const apiKeyCreated = record({ ...keyFields, key: text, created_by: text }, optionalKeyFields);

const apiKeyRevoked = record(
  { ...keyFields, last_used_from_addr: text, created_by: text, revoked: flag, ...withdrawalFields },
  {
    ...optionalKeyFields,
    revoked_keys: described(list(record({ id: count, name: text })), 'The keys that ended with it'),
  },
);

const sandbox = exactObject(
  {
    /** The parent branch from which the sandbox key can create its own branches. */
    branch_id: id,
    max_branches: { type: 'integer', minimum: 1, maximum: 10_000 } as const,
    branch_ttl_seconds: { type: 'integer', minimum: 1, maximum: 366 * 24 * 60 * 60 } as const,
    outbound_connections: flag,
    quota: quotaRequest,
  },
  ['branch_id'],
);

const listKeys = { action: 'keys.read', response: list(apiKey) } as const;
const createKey = {
  action: 'keys.manage',
  body: object(
    { key_name: displayName, scope: enumOf(...API_KEY_SCOPES), project_id: id, expires_at: expiry, sandbox },
    ['key_name'],
  ),
  response: apiKeyCreated,
} as const;
const revokeKey = { action: 'keys.manage', response: apiKeyRevoked } as const;

const principal = record(
  { is_admin: flag, projects: map(enumOf(...PROJECT_ROLES)), key_id: count, scope: enumOf(...API_KEY_SCOPES) },
  { user_id: text, project_id: text, sandbox_branch_id: text, branch_ttl_seconds: count },
);

const auditEntry = record(
  {
    id: count,
    at: time,
    kind: enumOf(...AUDIT_KINDS),
    api_key: record({ id: count, name: text }),
    address: text,
    method: text,
    path: text,
    entity: described(map(text), 'IDs and names of the objects that were changed or read'),
    fields: described(list(text), 'Names of the fields that the request set'),
    status: described(count, 'The HTTP status; 0 if the change is still running or was interrupted'),
    request_id: text,
  },
  {
    error: text,
    user: record({ id: text, name: text }),
    count: described(count, 'How many requests the entry stands for, if several'),
    last_at: time,
  },
);
export type AuditLogEntry = Static<typeof auditEntry>;

const auditFilter = { type: 'string', maxLength: 100 } as const;

const consoleLink = record(
  { path: text },
  { url: described(text, 'The whole link, if the platform has a public URL') },
);

const organization = record({
  id: text,
  name: text,
  handle: text,
  plan: text,
  managed_by: text,
  created_at: time,
  updated_at: time,
});
const member = record({ id: text, user_id: text, org_id: text, role: text });

const recoveryKeyStatus = record({
  id: orNull(text),
  confirmed: flag,
  encrypted: described(flag, 'Whether the whole object store is encrypted'),
});
export type RecoveryKeyStatus = Static<typeof recoveryKeyStatus>;

export const accountRoutes = {
  'GET /api_keys': listKeys,
  'POST /api_keys': createKey,
  'DELETE /api_keys/:key': revokeKey,
  'GET /api_keys/:key/passwords': {
    action: 'keys.manage',
    summary: 'List the roles whose current password an API key has seen, even if the key was revoked',
    response: record({ passwords: list(seenPassword) }),
  },
  'POST /api_keys/:key/passwords/rotate': {
    action: 'keys.manage',
    summary: 'Replace the passwords that an API key knows, also those of production, and end their sessions',
    response: withdrawal,
  },
  'POST /projects/:project/branches/:branch/wal_keys': {
    action: 'wal.read',
    operation: null,
    summary: 'Create a key that can only stream the WAL of a branch from the safekeepers',
    response: apiKeyCreated,
  },
  'GET /organizations/:organization/api_keys': listKeys,
  'POST /organizations/:organization/api_keys': createKey,
  'DELETE /organizations/:organization/api_keys/:key': revokeKey,
  'GET /audit_log': {
    action: 'audit.read',
    summary: 'List audit log entries, newest first',
    query: object({
      cursor: auditFilter,
      limit: limitUpTo1000,
      project_id: auditFilter,
      kind: enumOf(...AUDIT_KINDS),
      user: displayName,
    }),
    response: record({ audit_log: list(auditEntry), retention_days: count }, { pagination: cursorPagination }),
  },
  'PATCH /audit_log': {
    action: 'platform.manage',
    summary: 'Set how long audit log entries are retained',
    body: exactObject({ retention_days: { type: 'integer', minimum: 1, maximum: 36_500 } as const }, [
      'retention_days',
    ]),
    response: record({ retention_days: count }),
  },
  'POST /console/links': {
    action: 'keys.manage',
    summary: 'Create a one-time link that signs the caller in to the console',
    status: 201,
    response: consoleLink,
  },
  'GET /users/me': {
    action: 'account.read',
    response: record({
      active_seconds_limit: integer,
      auth_accounts: list(anyObject),
      email: text,
      id: text,
      image: text,
      login: text,
      name: text,
      last_name: text,
      projects_limit: count,
      branches_limit: count,
      max_autoscaling_limit: count,
      plan: text,
    }),
  },
  'GET /users/me/access': {
    action: 'account.read',
    summary: 'Get the roles of the caller and the limits of its API key',
    response: record({ principal }),
  },
  'GET /root_certificate': {
    action: 'account.read',
    summary: "Get the root certificate of the platform's own authority, in PEM format. It is absent without one",
    response: record({}, { root_certificate: text }),
  },
  'GET /users/me/organizations': { action: 'account.read', response: record({ organizations: list(organization) }) },
  'GET /auth': { action: 'account.read', response: record({ account_id: text, auth_method: text, auth_data: text }) },
  'GET /regions': {
    action: 'account.read',
    response: record({
      regions: list(record({ region_id: text, name: text, default: flag, geo_lat: text, geo_long: text })),
    }),
  },
  'GET /organizations/:organization': { action: 'account.read', response: organization },
  'GET /organizations/:organization/members': {
    action: 'platform.read',
    response: record({ members: list(record({ member, user: record({ email: text }) })), pagination: record({}) }),
  },
  'GET /organizations/:organization/members/:member': { action: 'platform.read', response: member },
  'GET /recovery_key': {
    action: 'platform.read',
    summary: 'Get the ID of the recovery key, and whether a copy of it was confirmed',
    response: recoveryKeyStatus,
  },
  'POST /recovery_key/reveal': {
    action: 'platform.manage',
    summary: 'Get the recovery key',
    response: record({ key: text }),
  },
  'POST /recovery_key/change': {
    action: 'platform.manage',
    summary: 'Create a new recovery key. The previous key works until the new one is confirmed.',
    response: record({ key: text }),
  },
  'POST /recovery_key/confirm': {
    action: 'platform.manage',
    summary: 'Confirm a saved copy of the recovery key, and revoke all earlier keys',
    body: exactObject({ key: text }, ['key']),
    response: recoveryKeyStatus,
  },
} satisfies RouteTable;
