/** After a recovery has replaced the platform, the API serves only what is needed to inspect it and export its data. */
import type { FastifyRequest } from 'fastify';
import type { StoreOwnership } from '../core/store-ownership.ts';
import { isReadOnly } from '../routes/access.ts';

const ALLOWED_ACTIONS = /\/(doctor|lease|links)$/;

export function admitIfReplaced(request: FastifyRequest, ownership: StoreOwnership | undefined): void {
  if (ownership?.replaced === undefined || isReadOnly(request)) return;
  if (!ALLOWED_ACTIONS.test(request.routeOptions.url ?? '')) throw ownership.replaced;
}
