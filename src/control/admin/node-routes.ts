/** API routes for the nodes of a cluster and for the pageserver that serves a project. */
import type { NodeAdmin } from '../../api/cluster/node-admin.ts';
import { StrataError } from '../../base/errors.ts';
import type { ApiScope } from '../routes/serve.ts';

/**
 * Registers the routes that manage a cluster's nodes. On a single machine, `nodes` is undefined and the routes respond
 * with an error.
 */
export function registerNodes({ serve }: ApiScope, nodes: NodeAdmin | undefined): void {
  const cluster = (): NodeAdmin => {
    if (nodes !== undefined) return nodes;
    throw new StrataError(
      'bad-request',
      'this needs a cluster: a platform on one machine has one pageserver and no nodes',
    );
  };
  serve('GET /nodes', () => nodes?.list() ?? { nodes: [] });
  serve('POST /nodes/finalize', () => {
    cluster().finalize();
    return cluster().list();
  });
  serve('DELETE /nodes/:node', async ({ params }) => {
    await cluster().remove(params.node);
    return cluster().list();
  });
  serve('POST /projects/:project/move', async ({ project, body: { pageserver } }) => {
    await cluster().moveProject(project.tenant_id, pageserver);
    return { project_id: project.id, pageserver };
  });
}
