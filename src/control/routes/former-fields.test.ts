import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';

const idOf = (response: Json, name: string): string => (response[name] as { id: string }).id;

/** The path of a new project's merge route, and the ID of a branch to merge. */
async function mergeTarget(api: Api): Promise<{ path: string; source: string }> {
  const created = await api.ok(201, 'POST', '/projects', { project: {} });
  const branches = `/projects/${idOf(created, 'project')}/branches`;
  const source = idOf(await api.ok(201, 'POST', branches, { branch: {} }), 'branch');
  return { path: `${branches}/${idOf(created, 'branch')}/merge`, source };
}

test('the API field disjoint_sequences and its old name ids_apart are equivalent and must agree', async () => {
  await using api = new Api();
  const project = idOf(await api.ok(201, 'POST', '/projects', { project: {} }), 'project');
  const path = `/projects/${project}/branches`;
  const isDisjoint = async (branch: object): Promise<boolean> => {
    const id = idOf(await api.ok(201, 'POST', path, { branch }), 'branch');
    return api.world.control.branches.get(project, id).ids_apart > 0;
  };
  assert.equal(await isDisjoint({}), false);
  assert.equal(await isDisjoint({ disjoint_sequences: false }), false);
  assert.equal(await isDisjoint({ disjoint_sequences: true }), true);
  assert.equal(await isDisjoint({ ids_apart: true }), true);
  assert.equal(await isDisjoint({ disjoint_sequences: true, ids_apart: true }), true);
  const message = 'branch.disjoint_sequences and its former name branch.ids_apart have different values';
  for (const value of [true, false]) {
    await api.refused(400, [message], 'POST', path, { branch: { disjoint_sequences: value, ids_apart: !value } });
  }
  const schemaOnly = { branch: { disjoint_sequences: true, init_source: 'schema-only' } };
  await api.refused(400, ['cannot use disjoint_sequences with a schema-only branch'], 'POST', path, schemaOnly);
});

test('the merge field resolve and its old name settle are equivalent and must agree', async () => {
  await using api = new Api();
  const { path, source } = await mergeTarget(api);
  const preview = (fields: object) => ({ merge: { source_branch_id: source, preview: true, ...fields } });
  const ours = { c1: { take: 'ours' }, c2: null };
  for (const fields of [{ resolve: ours }, { settle: ours }, { resolve: ours, settle: { c2: null, c1: ours.c1 } }]) {
    const { notes } = await api.ok(200, 'POST', path, preview(fields));
    assert.match(String(notes), /conflict c1 was not found/);
  }
  const different = preview({ resolve: ours, settle: { ...ours, c1: { take: 'theirs' } } });
  await api.refused(400, ['merge.resolve', 'merge.settle', 'different values'], 'POST', path, different);
});

test('the merge field cherry_pick and its old name pick are equivalent and must agree', async () => {
  await using api = new Api();
  const { path, source } = await mergeTarget(api);
  const merge = (fields: object) => ({ merge: { source_branch_id: source, ...fields } });
  const rows = [{ table: 'orders', keys: [['7']] }];
  const mergeRows = api.world.computes.mergeRows.bind(api.world.computes);
  const selections: unknown[] = [];
  api.world.computes.mergeRows = (endpointId, merges) => {
    selections.push(...merges.map(({ pick }) => pick));
    return mergeRows(endpointId, merges);
  };
  for (const fields of [{ cherry_pick: rows }, { pick: rows }, { cherry_pick: rows, pick: rows }]) {
    await api.ok(200, 'POST', path, merge({ preview: true, ...fields }));
    assert.deepEqual(selections.splice(0), [rows]);
  }
  const different = merge({ cherry_pick: rows, pick: [{ table: 'orders' }] });
  await api.refused(400, ['merge.cherry_pick', 'merge.pick', 'different values'], 'POST', path, different);
  await api.refused(400, ['omit cherry_pick'], 'POST', path, merge({ cherry_pick: rows, undo: true }));
});

test('the OpenAPI document marks the old names of renamed request fields as deprecated', async () => {
  await using api = new Api();
  const { body } = await api.server.inject({
    url: '/api/v2/openapi.json',
    headers: { authorization: `Bearer ${api.key}` },
  });
  for (const name of ['resolve', 'cherry_pick']) {
    assert(body.includes(`"deprecated":true,"description":"The former name of ${name}"`), name);
  }
});
