/** Neon-compatible routes for API keys. A key's text appears only in the response that creates it. */
import type { FastifyInstance } from 'fastify';
import type { ApiKey } from '../../api/v2/accounts.ts';
import { StrataError } from '../../base/errors.ts';
import type { Control } from '../control.ts';
import { serve } from './serve.ts';
import { ORGANIZATION_ID, USER_ID } from './shapes.ts';
import type { ApiKeyRow } from '../metadata/metadata.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import { assertOrganization } from './user-routes.ts';

const ID = /^[1-9]\d{0,14}$/;

/** The organization's API key routes serve the same keys as the user's, because there is only one organization. */
export function registerApiKeys(api: FastifyInstance, { apiKeys: keys, projects }: Control): void {
  for (const path of ['/api_keys', '/organizations/:organization/api_keys'] as const) {
    serve(api, `GET ${path}`, ({ params }) => {
      assertOwner(params);
      return keys.list().map((row) => ({ ...shown(row), created_by: { id: USER_ID, name: 'Strata', image: '' } }));
    });

    serve(api, `POST ${path}`, ({ params, body }) => {
      assertOwner(params);
      const projectId = body.project_id === undefined ? null : projects.get(body.project_id).id;
      const { key, ...row } = keys.create(body.key_name, body.scope, projectId);
      const { id, name, created_at, last_used_from_addr: _unused, ...others } = shown(row);
      return { id, key, name, created_at, created_by: USER_ID, ...others };
    });

    serve(api, `DELETE ${path}/:key`, ({ params }) => {
      assertOwner(params);
      if (!ID.test(params.key)) {
        throw new StrataError('bad-request', `invalid API key ID "${params.key}": list the keys with GET /api_keys`);
      }
      return { ...shown(keys.revoke(Number(params.key))), created_by: USER_ID, revoked: true };
    });
  }
}

function assertOwner({ organization = ORGANIZATION_ID }: Readonly<Record<string, string>>): void {
  assertOrganization(organization);
}

function shown(row: ApiKeyRow): Omit<ApiKey, 'created_by'> {
  return {
    id: row.id,
    name: row.name,
    created_at: formatTimestampMs(row.created_at),
    ...(row.last_used_at === null ? {} : { last_used_at: formatTimestampMs(row.last_used_at) }),
    last_used_from_addr: row.last_used_from_addr,
    ...(row.scope === 'all' ? {} : { scope: row.scope }),
    ...(row.project_id === null ? {} : { project_id: row.project_id }),
  };
}
