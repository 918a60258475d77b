import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../../test/clients/control-api.ts';
import { addBranch, type Caller, team } from '../../../../test/harness/team.ts';
import { db } from '../../metadata/query.ts';

test('cancelling requires the right of the job on its branch, and is audited', async () => {
  await using api = new Api();
  const { project, main, staging, developer, maintainer, viewer, outsider, sandboxKey } = await team(api);
  const { operations } = api.world.control;
  const own = await addBranch(api, project, { parent_id: staging.branch }, developer);
  const [ofOwn, ofMain] = [own, main].map(({ branch }) =>
    operations.begin('merge', { projectId: project, branchId: branch }),
  );
  const script = operations.begin('merge_script', { projectId: project, branchId: own.branch });
  const backup = operations.begin('backup', {});
  operations.job(ofMain!).progress = () => 'table secrets';
  const listed = async ({ headers }: Caller) =>
    JSON.stringify(await api.ok(200, 'GET', '/operations', undefined, headers));
  assert.match(await listed(maintainer), /table secrets/);
  assert.doesNotMatch(await listed(developer), /table secrets|backup/);
  for (const caller of [outsider, sandboxKey]) assert.doesNotMatch(await listed(caller), /merge|backup/);
  for (const [id, { headers }, status] of [
    [ofOwn, viewer, 403],
    [ofOwn, sandboxKey, 404],
    [ofMain, developer, 403],
    [script, developer, 403],
    [backup, maintainer, 404],
    [ofOwn, developer, 202],
    [ofMain, maintainer, 202],
  ] as const) {
    assert.equal((await api.call('POST', `/operations/${id}/cancel`, undefined, headers)).status, status);
    assert.equal(operations.job(id!).signal.aborted, status === 202);
  }
  const { audit_log: entries } = await api.ok(200, 'GET', `/audit_log?project_id=${project}&kind=change`);
  assert.equal((entries as Json[])[0]!['path'], `/api/v2/operations/${ofMain}/cancel`);
  operations.finish(backup);
  await api.refused(409, ['already ended'], 'POST', `/operations/${backup}/cancel`);
});

test('ended operations expire in batches, and running or recent ones stay', async () => {
  await using api = new Api();
  const { operations, metadata } = api.world.control.context;
  const ids = () => metadata.all(db.selectFrom('operations').select('id').orderBy('sequence')).map(({ id }) => id);
  const running = operations.begin('backup', {});
  metadata.transaction(() => Array.from({ length: 1500 }, () => operations.begin('backup', {}, 'finished')));
  metadata.run(db.updateTable('operations').set({ updated_at: 0 }));
  const recent = operations.begin('backup', {}, 'finished');
  operations.deleteExpired();
  assert.equal(ids().length, 503);
  operations.deleteExpired();
  assert.deepEqual(ids(), [running, recent]);
});

test('a job of a client ends with the outcome that it reports, or fails if it stops reporting', async (t) => {
  await using api = new Api();
  const { metadata } = api.world.control.context;
  const begin = async () => (await api.ok(201, 'POST', '/operations', { kind: 'backup' }))['operation'] as Json;
  const outcome = ({ id }: Json) => {
    const { action, status, error } = metadata.byId('operations', String(id))!;
    assert.equal(action, 'apply_schema_from_branch');
    return [status, error];
  };
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const [finished, failed, silent] = [await begin(), await begin(), await begin()];
  assert.equal(silent['cancellable'], true);
  await api.ok(200, 'POST', `/operations/${String(finished['id'])}/end`, {});
  await api.ok(200, 'POST', `/operations/${String(failed['id'])}/end`, { error: 'no space' });
  t.mock.timers.tick(60_000);
  t.mock.timers.reset();
  await api.refused(404, ['not a running job'], 'POST', `/operations/${String(silent['id'])}/end`, {});
  assert.deepEqual([finished, failed, silent].map(outcome), [
    ['finished', null],
    ['failed', 'no space'],
    ['failed', 'its command no longer reports'],
  ]);
});
