import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api } from '../../../test/clients/control-api.ts';
import { team } from '../../../test/harness/team.ts';
import { knowledgeOf } from '../access/known-passwords.ts';

/** Shows a password to the maintainer, and then restarts the control plane on a clock that is behind. */
async function changeLeader(api: Api, behindMs: number) {
  const { project, main, maintainer } = await team(api);
  const path = `/projects/${project}/branches/${main.branch}/roles/stratadb_owner/reveal_password?shared=true`;
  await api.ok(200, 'GET', path, undefined, maintainer.headers);
  api.world.nowMs -= behindMs;
  await api.world.control.close();
  await api.world.restart();
  return main;
}

test('a user may know a password that is set with SQL after a change to a leader whose clock is behind', async () => {
  await using api = new Api();
  const { branch, endpoint } = await changeLeader(api, 45_000);
  const { control, metadata } = api.world;
  await control.endpoints.lifecycle.wake(endpoint);
  const role = { name: 'own', scramVerifier: 'set with SQL' };
  await control.context.computeAdmin.changeCatalog(endpoint, { kind: 'create-role', role });
  await control.endpoints.catalogSync.look(branch);
  assert(knowledgeOf(metadata, { name: 'maria' }).passwords.some(({ verifier }) => verifier === role.scramVerifier));
});

test("the clock keeps running, and returns to the host's time", async () => {
  await using api = new Api();
  await changeLeader(api, 45_000);
  const leads = [0, 30_000, 70_000].map((stepMs) => {
    api.world.nowMs += stepMs;
    return api.world.control.context.now() - api.world.nowMs;
  });
  assert.deepEqual(leads, [45_001, 30_001, 0]);
});

test('the clock does not continue from a time that was far ahead', async () => {
  await using api = new Api();
  await changeLeader(api, 86_400_000);
  assert.equal(api.world.control.context.now(), api.world.nowMs);
});
