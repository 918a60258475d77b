import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api } from '../../../../test/clients/control-api.ts';
import { addBranch, team } from '../../../../test/harness/team.ts';
import { recordTransfer } from '../../access/lineage.ts';

const rulesWith = (reference: string) => ({
  reference,
  databases: { stratadb: { tables: { users: { email: 'email' } } } },
});

test('only a caller who may read a reference can name it, and no response has its seeds', async () => {
  await using api = new Api();
  const { project, staging, maintainer, projectKey } = await team(api);
  await api.ok(201, 'POST', '/projects', { project: { name: 'seeds' } });
  const at = `/projects/${project}`;
  const body = { branch: { name: 'safe', parent_id: staging.branch }, rules: rulesWith('seeds'), accept_lockout: true };
  for (const { headers } of [maintainer, projectKey]) {
    const { message } = await api.ok(404, 'POST', `${at}/masked_branches`, body, headers);
    assert.match(String(message), /the reference "seeds" does not exist/);
    await api.ok(404, 'GET', `${at}/branches/${staging.branch}/masks/suggestions?reference=seeds`, undefined, headers);
  }
  const made = await api.ok(201, 'POST', `${at}/masked_branches`, body);
  const safe = `${at}/branches/${(made['branch'] as { id: string }).id}`;
  assert.match(JSON.stringify(api.world.masker.jobs), /the salt of the seeds/);
  const refreshed = await api.ok(200, 'POST', `${safe}/refresh`, { rules: body.rules }, maintainer.headers);
  await api.ok(404, 'POST', `${safe}/refresh`, { reread_reference: true }, maintainer.headers);
  const shown = [made, refreshed, await api.ok(200, 'GET', `${safe}/masks`), await api.ok(200, 'GET', safe)];
  assert.doesNotMatch(JSON.stringify(shown), /salt/);
});

test("a reference in the source's project must have started without rows, and have received none", async () => {
  await using api = new Api();
  const { project, main } = await team(api);
  const { metadata } = api.world;
  const at = `/projects/${project}`;
  const check = (status: number, name: string) =>
    api.ok(status, 'POST', `${at}/branches/${main.branch}/masks/check`, { rules: rulesWith(name) });
  const empty = await addBranch(api, project, { name: 'empty', init_source: 'schema-only' });
  await api.ok(201, 'POST', `${at}/masked_branches`, { branch: { name: 'safe' }, rules: { databases: {} } });
  await check(200, 'empty');
  const pointOf = (id: string) => ({ timelineId: metadata.byId('branches', id)!.timeline_id, lsn: 1 });
  recordTransfer(metadata, project, pointOf(main.branch), pointOf(empty.branch));
  for (const name of ['main', 'shop', 'shop/staging', 'safe', 'empty']) {
    assert.match(String((await check(409, name))['message']), /may have the rows of main/);
  }
  await api.ok(201, 'POST', '/projects', { project: { name: 'empty' } });
  assert.match(String((await check(409, 'empty'))['message']), /is ambiguous: use \S+\/br-/);
});

test('a check and a preview read the reference as a new branch does, and use stored seeds once it is gone', async () => {
  await using api = new Api();
  const { project, main } = await team(api);
  const seeds = (await api.ok(201, 'POST', '/projects', { project: { name: 'seeds' } }))['project'] as { id: string };
  const [rules, at] = [rulesWith('seeds'), `/projects/${project}/branches/${main.branch}/masks`];
  await api.ok(201, 'POST', `/projects/${project}/masked_branches`, { rules });
  const { masker } = api.world;
  const readCount = masker.seedReadCount;
  const warnings = async () => (await api.ok(200, 'POST', `${at}/check?sample=true`, { rules }))['warnings'];
  assert.deepEqual(await warnings(), []);
  await api.ok(200, 'POST', `${at}/preview`, { rules, name: 'users' });
  assert.equal(masker.seedReadCount, 3 * readCount);
  await api.ok(200, 'DELETE', `/projects/${seeds.id}`);
  assert.match(JSON.stringify(await warnings()), /a new masked branch cannot use it/);
});
