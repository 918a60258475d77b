/** Tests `@neondatabase/api-client`, a thin client in which each method calls one API route. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { createApiClient, EndpointType } from '@neondatabase/api-client';
import type { TestPlatform } from '../../harness/platform.ts';

export function testApiClient(platform: () => TestPlatform): void {
  void test('@neondatabase/api-client creates a branch with an endpoint and connects to it', async () => {
    const { apiKey, httpPort } = platform();
    const api = createApiClient({ apiKey, baseURL: `http://127.0.0.1:${httpPort}/api/v2` });
    const { project, branch, databases } = (await api.createProject({ project: { name: 'api-client' } })).data;
    const found = await api.listProjects({ search: 'api-client', limit: 1 });
    assert.deepEqual(
      found.data.projects.map(({ id }) => id),
      [project.id],
    );
    const created = await api.createProjectBranch(project.id, {
      branch: { name: 'dev', parent_id: branch.id },
      endpoints: [{ type: EndpointType.ReadWrite }],
    });
    const { id: devId } = created.data.branch;
    const [database] = databases;
    const role = database!.owner_name;
    const { password } = (await api.getProjectBranchRolePassword(project.id, devId, role)).data;
    const [endpoint] = (await api.listProjectBranchEndpoints(project.id, devId)).data.endpoints;
    const built = `postgresql://${role}:${password}@${endpoint!.host}/${database!.name}?sslmode=require`;
    assert.equal(await platform().psql('SELECT current_user', built), role);
    const { uri } = (
      await api.getConnectionUri({
        projectId: project.id,
        branch_id: devId,
        role_name: role,
        database_name: database!.name,
        pooled: true,
      })
    ).data;
    assert.match(await platform().psql('SHOW strata.pool', uri), /^free/);
    await api.deleteProjectBranch({ projectId: project.id, branchId: devId });
    await assert.rejects(api.getProjectBranch(project.id, devId), (error: { response?: { status: number } }) => {
      assert.equal(error.response?.status, 404);
      return true;
    });
    await api.deleteProject(project.id);
  });
}
