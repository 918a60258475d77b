/** API routes that list quotas, and that change those of users and sandbox keys. */
import { readQuota } from '../../../api/settings/quotas.ts';
import { StrataError } from '../../../base/errors.ts';
import type { Access } from '../../access/access.ts';
import { isVisibleKey, visibleKey } from '../../access/routes/api-key-routes.ts';
import type { Metadata } from '../../metadata/metadata.ts';
import type { ApiScope } from '../../routes/serve.ts';
import type { Accounts } from '../../users/accounts.ts';
import { changeQuota, type Holder, keyHolder, quotaOf, type QuotaRow, userHolder } from '../quota-records.ts';

export function registerQuotas({ serve, control }: ApiScope, { users }: Accounts): void {
  const { context, endpoints, quotaReport } = control;
  const { metadata } = context;
  const change = async (holder: Holder, quota: unknown) => {
    changeQuota(metadata, holder, readQuota(quota, 'quota'));
    await endpoints.lifecycle.applyQuota(holder);
    return { quota: await quotaReport.describe(quotaOf(metadata, holder)) };
  };

  serve('GET /quotas', async ({ query: { project_id: only }, access }) => {
    if (only !== undefined) access.require('project.read', only);
    const projectId = only === undefined ? undefined : control.projects.get(only).id;
    const isListed = (quota: QuotaRow): boolean =>
      (projectId === undefined || (quota.project_id ?? projectId) === projectId) && maySee(metadata, access, quota);
    return { quotas: await quotaReport.list(isListed) };
  });

  // A quota outlives its user or key while it covers a branch.
  serve('PATCH /users/:user/quota', ({ params: { user }, body }) =>
    change(metadata.byId('quotas', userHolder(user).id) ?? userHolder(users.get(user).id), body.quota),
  );

  serve('PATCH /api_keys/:key/quota', ({ params, body, access }) => {
    const quota = metadata.byId('quotas', keyHolder(Number(params.key), '').id);
    const isRevoked = quota !== undefined && metadata.byId('api_keys', quota.key_id) === undefined;
    if (isRevoked && maySee(metadata, access, quota)) return change(quota, body.quota);
    const key = visibleKey(metadata, access, params.key);
    if (key.sandbox_branch_id !== null) return change(keyHolder(key.id, key.project_id!), body.quota);
    const nextStep = 'set the quota of its user or project instead';
    throw new StrataError('bad-request', `API key ${key.id} (${key.name}) is not a sandbox key: ${nextStep}`);
  });
}

function maySee(metadata: Metadata, access: Access, quota: QuotaRow): boolean {
  const { is_admin: isAdmin, user_id: userId, key_id: keyId, project_id: only } = access.principal;
  if (quota.user_id !== null) return quota.user_id === userId || (isAdmin && only === undefined);
  if (!access.mayOnProject('project.read', quota.project_id!)) return false;
  if (quota.key_id === null || quota.key_id === keyId) return true;
  if (!access.mayOnProject('keys.read', quota.project_id!)) return false;
  const key = metadata.byId('api_keys', quota.key_id);
  return key === undefined ? access.mayOnProject('members.manage', quota.project_id!) : isVisibleKey(key, access);
}
