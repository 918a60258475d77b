import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../../test/clients/control-api.ts';
import { addBranch, team } from '../../../../test/harness/team.ts';

const idOf = (body: Json, field: string): string => String((body[field] as Json)['id']);

/** Restores a new snapshot of the branch into another branch. `at` is the path of the project. */
async function prepareRestore(api: Api, at: string, branchId: string) {
  const snapshot = idOf(await api.ok(200, 'POST', `${at}/branches/${branchId}/snapshot`), 'snapshot');
  const id = idOf(await api.ok(200, 'POST', `${at}/snapshots/${snapshot}/restore`, {}), 'branch');
  return { id, finalize: () => api.ok(200, 'POST', `${at}/branches/${id}/finalize_restore`, {}) };
}

test('finalizing moves both sides of an open merge request, and voids its reviews', async () => {
  await using api = new Api();
  const { project, staging: target, maintainer } = await team(api);
  const at = `/projects/${project}`;
  const source = await addBranch(api, project, { parent_id: target.branch }, maintainer);
  const requestMerge = async (sourceId: string): Promise<string> => {
    const body = { merge_request: { title: 'Change', source_branch_id: sourceId, branch_id: target.branch } };
    const { merge_request: created } = await api.ok(201, 'POST', `${at}/merge_requests`, body);
    return `${at}/merge_requests/${String((created as Json)['number'])}`;
  };
  const show = async (path: string) => (await api.ok(200, 'GET', path))['merge_request'];
  const path = await requestMerge(source.branch);
  const review = async () => ({ review_id: (await api.ok(200, 'POST', `${path}/review`, {}))['review_id'] });
  const newTarget = await prepareRestore(api, at, target.branch);
  const newSource = await prepareRestore(api, at, source.branch);
  const circular = await requestMerge(newTarget.id);
  for (const { finalize } of [newTarget, newSource]) {
    const reviewed = await review();
    await finalize();
    await api.refused(409, ['review the request again'], 'POST', `${path}/approve`, reviewed);
  }
  await api.ok(200, 'POST', `${path}/approve`, await review());
  const merged = { status: 'merged', source_branch_id: newSource.id, branch_id: newTarget.id };
  assert.partialDeepStrictEqual(await show(path), merged);
  assert.partialDeepStrictEqual(await show(circular), { status: 'closed' });
});

test('finalizing keeps the masking rules of an anonymized branch', async () => {
  await using api = new Api();
  const at = `/projects/${(await team(api)).project}`;
  const column = { database_name: 'stratadb', schema_name: 'public', table_name: 'users', column_name: 'email' };
  const rules = { masking_rules: [{ ...column, masking_value: "'Ann'" }] };
  const created = await api.ok(201, 'POST', `${at}/branch_anonymized`, {
    branch_create: { endpoints: [{ type: 'read_write' }] },
    ...rules,
    start_anonymization: true,
  });
  await api.world.control.operations.idle();
  const { id, finalize } = await prepareRestore(api, at, idOf(created, 'branch'));
  await finalize();
  assert.deepEqual(await api.ok(200, 'GET', `${at}/branches/${id}/masking_rules`), rules);
  assert.equal((await api.ok(200, 'GET', `${at}/branches/${id}/anonymized_status`))['state'], 'anonymized');
});
