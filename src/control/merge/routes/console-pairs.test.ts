/** Compares what the console offers for each pair of branches with what the control plane accepts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../../test/clients/control-api.ts';
import type { Branch, BranchList } from '../../../api/v2/branches.ts';
import type { Masking } from '../../../api/v2/masks/masks.ts';
import { BranchPairs } from '../../../console/branches/branch-pairs.ts';

test('the console offers exactly the merge requests and row diffs that the platform accepts', async () => {
  await using api = new Api();
  const { world } = api;
  const at = `/projects/${(await world.control.projects.create({})).project.id}`;
  const add = async (name: string, fields: Json = {}, path = 'branches', rest: Json = {}) => {
    world.nowMs += 1000;
    const made = await api.ok(201, 'POST', `${at}/${path}`, { branch: { name, ...fields }, ...rest });
    return (made['branch'] as Branch).id;
  };
  const read = async () => {
    const list = (await api.ok(200, 'GET', `${at}/branches`)) as BranchList;
    const { branches } = list;
    const maskings = (await api.ok(200, 'GET', `${at}/masked_branches`))['masked_branches'] as Masking[];
    const all = branches.flatMap((source) => branches.map((target) => [source, target] as const));
    return { all, pairs: new BranchPairs(list, maskings) };
  };
  const rules = { databases: { stratadb: { tables: { users: { email: 'email' } } } } };
  const safe = await add('safe', {}, 'masked_branches', { rules });
  await add('stale', { parent_id: safe });
  const empty = await add('empty', { init_source: 'schema-only' });
  await api.ok(200, 'POST', `${at}/branches/${await add('restored')}/restore`, { source_branch_id: empty });
  await api.ok(200, 'POST', `${at}/branches/${safe}/refresh`, { full: true });
  await add('work', { parent_id: safe });
  const sharded = await add('sharded', {}, 'branches', { endpoints: [{ type: 'read_write' }] });
  await api.ok(200, 'POST', `${at}/branches/${sharded}/shards`, { key: 'tenant_id' });
  const followed = await add('followed');
  await add('safe2', { parent_id: followed }, 'masked_branches', { rules });
  world.metadata.update('branches', followed, { follow_method: 'logical' });

  const { all, pairs } = await read();
  for (const [source, target] of all) {
    const asked = { title: 'Change', source_branch_id: source.id, branch_id: target.id };
    const { status, body } = await api.call('POST', `${at}/merge_requests`, { merge_request: asked });
    const isOffered = pairs.canRequest(source, target) && !pairs.needsScript(source, target);
    assert.equal(isOffered, status < 300, `${source.name} into ${target.name}: ${String(body['message'])}`);
    if (!isOffered) continue;
    await api.ok(200, 'POST', `${at}/merge_requests/${String((body['merge_request'] as Json)['number'])}/withdraw`);
  }

  for (const name of ['first', 'second']) {
    const id = await add(name);
    for (const each of [id, await add(`${name}-child`, { parent_id: id })]) {
      world.metadata.update('branches', each, { pg_version: 19, upgraded_lsn: each === id ? 1 : null });
    }
  }
  const upgraded = await read();
  const row = ({ id }: Branch) => world.metadata.byId('branches', id)!;
  for (const [a, b] of upgraded.all) {
    const check = () => world.control.branches.points.rejectAcrossUpgrade(row(a), row(b), `${a.name} ${b.name}`, '');
    if (upgraded.pairs.canCompareRows(a, b)) check();
    else assert.throws(check, /major upgrade/);
  }
});

test('a list of branches has their origins, unless the client declines them', async () => {
  await using api = new Api();
  const { project, branch: main } = await api.world.control.projects.create({});
  const { branch: dev } = await api.world.control.branches.create(project, { name: 'dev' }, []);
  const origins = async (query = '') =>
    (await api.ok(200, 'GET', `/projects/${project.id}/branches${query}`))['origins'];
  const origin = { kind: 'project', timeline_id: main.timeline_id };
  assert.deepEqual(await origins(), { [main.id]: origin, [dev.id]: origin });
  assert.equal(await origins('?origins=false'), undefined);
});
