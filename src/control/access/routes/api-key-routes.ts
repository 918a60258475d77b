/**
 * Neon-compatible routes for API keys. A key's text appears only in the response that creates it. A new key belongs to
 * the owner of the key that created it. Users manage their own keys, and maintainers also those of their projects.
 */
import type { Risk } from '../../../api/access/risks.ts';
import { readQuota } from '../../../api/settings/quotas.ts';
import type { ApiKey } from '../../../api/v2/accounts.ts';
import { type BodyOf, ROUTES } from '../../../api/v2/routes.ts';
import { StrataError } from '../../../base/errors.ts';
import { requireAccepted } from '../../core/consent.ts';
import type { Access } from '../access.ts';
import { nameOfKey, passwordsOfKey, recordAllPasswords } from '../seen-passwords.ts';
import { expiryAt } from '../../branches/branch-expiry.ts';
import type { Control } from '../../control.ts';
import { descendantsOf, isFileKey, isSessionKey, type KeyTerms } from '../../core/api-keys.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { USER_ID } from '../../routes/shapes.ts';
import type { ApiKeyRow, Metadata } from '../../metadata/metadata.ts';
import { changeQuota, keyHolder, quotaOf } from '../../quotas/quota-records.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import { type Fields, fieldsOf, rejectUnsupportedFields } from '../../routes/request-fields.ts';

const ID = /^[1-9]\d{0,14}$/;
const SANDBOX_DEFAULTS = { max_branches: 20, branch_ttl_seconds: 7 * 24 * 60 * 60 };
const { body: KEY_BODY } = ROUTES['POST /api_keys'];
const KEY_FIELDS: Fields = {
  ...fieldsOf(KEY_BODY),
  sandbox: { ...fieldsOf(KEY_BODY.properties.sandbox), quota: 'served' },
};

/** The organization's API key routes serve the same keys as the user's, because there is only one organization. */
export function registerApiKeys({ serve, control }: ApiScope): void {
  const { apiKeys: keys, projects, withdrawals, context } = control;
  const ownerOf = ({ user_id: id }: ApiKeyRow) => ({
    id: id ?? USER_ID,
    name: context.metadata.byId('users', id)?.name ?? 'Strata',
    image: '',
  });

  const shown = (row: ApiKeyRow) => shapeOf(context.metadata, row);

  for (const path of ['/api_keys', '/organizations/:organization/api_keys'] as const) {
    serve(`GET ${path}`, ({ access }) => {
      const visible = keys.list().filter((row) => isVisibleKey(row, access));
      return visible.map((row) => ({ ...shown(row), created_by: ownerOf(row) }));
    });

    serve(`POST ${path}`, ({ body, access }) => {
      rejectUnsupportedFields(body, KEY_FIELDS);
      if (body.project_id !== undefined) access.require('project.read', body.project_id);
      const projectId = body.project_id === undefined ? null : projects.get(body.project_id).id;
      const terms = termsOf(control, access, body);
      const { key, ...row } = context.metadata.transaction(() => {
        const created = keys.create(body.key_name, body.scope, projectId, terms);
        if (body.sandbox === undefined) return created;
        const limits = readQuota(body.sandbox.quota, 'sandbox.quota');
        const isIsolated = Number(body.sandbox.outbound_connections === false);
        changeQuota(context.metadata, keyHolder(created.id, projectId!), { ...limits, is_isolated: isIsolated });
        return created;
      });
      const { id, name, created_at, last_used_from_addr: _unused, ...others } = shown(row);
      return { id, key, name, created_at, created_by: ownerOf(row).id, ...others };
    });

    serve(`DELETE ${path}/:key`, ({ params, access }) =>
      withdrawals.commit(() => {
        const row = visibleKey(context.metadata, access, params.key);
        if (isFileKey(row)) recordAllPasswords(context.metadata, row.id);
        // A user who signs out has lost nothing.
        const isSignOut = row.id === access.key.id && isSessionKey(row);
        // A key that revokes its own parent replaces it, as in a rotation. A session would lose its limits by that.
        const below = descendantsOf(context.metadata, row.id, isSessionKey(access.key) ? undefined : access.key.id);
        requireAccepted(signOutRisks(context.metadata, row, below));
        const holders = [...(isSignOut ? [] : [row]), ...below].map(({ id }) => ({ name: nameOfKey(id) }));
        const withdrawal = withdrawals.of(holders, { access });
        const others = below.length > 0 && { revoked_keys: below.map(({ id, name }) => ({ id, name })) };
        for (const { id } of below) keys.revoke(id);
        return { ...shown(keys.revoke(row.id)), created_by: ownerOf(row).id, revoked: true, ...withdrawal, ...others };
      }),
    );
  }

  serve('POST /projects/:project/branches/:branch/wal_keys', ({ branch, access }) => {
    const terms = {
      ...keys.termsBelow(access.key, null),
      user_id: access.key.user_id,
      wal_timeline_id: branch.timeline_id,
    };
    const { key, ...row } = keys.create(`WAL of ${branch.name}`, 'metrics', branch.project_id, terms);
    const { last_used_from_addr: _unused, ...fields } = shown(row);
    return { ...fields, key, created_by: ownerOf(row).id };
  });

  serve('POST /api_keys/:key/passwords/rotate', ({ params, access }) => {
    const id = keyIdOf(params.key);
    // A revoked key has no owner left, so the caller must maintain the projects.
    const isOwn = context.metadata.byId('api_keys', id)?.user_id === access.key.user_id;
    const projectIds = access.projects(isOwn ? 'branch.connect' : 'members.manage');
    if (!isOwn && projectIds?.length === 0) throw new StrataError('not-found', `API key ${id} does not exist`);
    const request = { access, projectIds, isRotation: true } as const;
    return withdrawals.commit(() => withdrawals.of([{ name: nameOfKey(id) }], request));
  });

  serve('GET /api_keys/:key/passwords', ({ params, access }) => ({
    passwords: passwordsOfKey(context.metadata, keyIdOf(params.key), access),
  }));
}

/** Returns the key with the ID in a request's path. Throws `not-found` unless the caller manages it. */
export function visibleKey(metadata: Metadata, access: Access, id: string): ApiKeyRow {
  const row = metadata.byId('api_keys', keyIdOf(id));
  if (row !== undefined && isVisibleKey(row, access)) return row;
  throw new StrataError('not-found', `API key ${id} does not exist`);
}

/** The sessions and keys of invited users end with the key that invited them, which its owner may not expect. */
function signOutRisks(metadata: Metadata, revoked: ApiKeyRow, below: readonly ApiKeyRow[]): Risk[] {
  const others = below.filter(({ user_id: id }) => id !== null && id !== revoked.user_id);
  const names = new Set(others.map(({ user_id: id }) => metadata.byId('users', id)!.name));
  if (names.size === 0) return [];
  const message =
    `API key ${revoked.id} has invited ${[...names].join(', ')}. The sessions and keys that came from these ` +
    'invitations end with it, and the users then need new links from "strata users link"';
  return [{ name: 'accept_lockout', message }];
}

function keyIdOf(text: string): number {
  if (ID.test(text)) return Number(text);
  throw new StrataError('bad-request', `invalid API key ID "${text}": list the keys with "strata api-keys"`);
}

export function isVisibleKey(key: ApiKeyRow, access: Access): boolean {
  const { is_admin: isAdmin, user_id: userId } = access.principal;
  if (isAdmin || key.user_id === userId) return true;
  return key.project_id !== null && access.mayOnProject('members.manage', key.project_id);
}

function termsOf(
  { apiKeys, branches, context }: Control,
  access: Access,
  body: BodyOf<'POST /api_keys'>,
): Partial<KeyTerms> {
  const { sandbox, project_id: projectId, scope = 'all' } = body;
  const expiresAt = expiryAt(body.expires_at, context.now())?.expires_at ?? null;
  const terms = { user_id: access.key.user_id, ...apiKeys.termsBelow(access.key, expiresAt) };
  if (expiresAt !== null && terms.expires_at !== expiresAt) {
    throw new StrataError(
      'bad-request',
      `the new key cannot outlast API key ${terms.parent_key_id}, which expires at ` +
        `${formatTimestampMs(terms.expires_at!)}: omit the expiration time, or create the key in your own session or ` +
        'with the key file',
    );
  }
  if (sandbox === undefined) return terms;
  if (projectId === undefined) throw new StrataError('bad-request', 'a sandbox key needs a project: set project_id');
  if (scope !== 'all') {
    throw new StrataError('bad-request', `a sandbox key cannot have the scope "${scope}": omit the scope`);
  }
  access.require('branch.create', projectId);
  const { branch_id: baseId, quota: _quota, outbound_connections: _outbound, ...limits } = sandbox;
  return { ...terms, ...SANDBOX_DEFAULTS, ...limits, sandbox_branch_id: branches.get(projectId, baseId).id };
}

function shapeOf(metadata: Metadata, row: ApiKeyRow): Omit<ApiKey, 'created_by'> {
  return {
    id: row.id,
    name: row.name,
    created_at: formatTimestampMs(row.created_at),
    ...(row.last_used_at === null ? {} : { last_used_at: formatTimestampMs(row.last_used_at) }),
    last_used_from_addr: row.last_used_from_addr,
    ...(row.scope === 'all' ? {} : { scope: row.scope }),
    ...(row.wal_timeline_id !== null && { wal_timeline_id: row.wal_timeline_id }),
    ...(row.project_id === null ? {} : { project_id: row.project_id }),
    ...(row.expires_at !== null && { expires_at: formatTimestampMs(row.expires_at) }),
    ...(row.parent_key_id !== null && { parent_key_id: row.parent_key_id }),
    ...(row.sandbox_branch_id !== null && {
      sandbox: {
        branch_id: row.sandbox_branch_id,
        max_branches: row.max_branches!,
        branch_ttl_seconds: row.branch_ttl_seconds!,
        ...(quotaOf(metadata, keyHolder(row.id, row.project_id!)).is_isolated === 1 && { outbound_connections: false }),
      },
    }),
  };
}
