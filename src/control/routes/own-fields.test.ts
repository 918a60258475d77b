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

test('disjoint_sequences gives a branch its own offset', async () => {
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
  const schemaOnly = { branch: { disjoint_sequences: true, init_source: 'schema-only' } };
  await api.refused(400, ['cannot use disjoint_sequences with a schema-only branch'], 'POST', path, schemaOnly);
});

test('a merge reads resolve, and rejects an unknown field', async () => {
  await using api = new Api();
  const { path, source } = await mergeTarget(api);
  const preview = (fields: object) => ({ merge: { source_branch_id: source, preview: true, ...fields } });
  const ours = { c1: { take: 'ours' }, c2: null };
  const { notes } = await api.ok(200, 'POST', path, preview({ resolve: ours }));
  assert.match(String(notes), /conflict c1 was not found/);
  await api.refused(400, ['pick'], 'POST', path, preview({ pick: [{ table: 'orders' }] }));
});

test('cherry_pick selects the rows of a merge', async () => {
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
  await api.ok(200, 'POST', path, merge({ preview: true, cherry_pick: rows }));
  assert.deepEqual(selections, [rows]);
  await api.refused(400, ['omit cherry_pick'], 'POST', path, merge({ cherry_pick: rows, undo: true }));
});
