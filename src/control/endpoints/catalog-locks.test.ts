import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { Api } from '../../../test/clients/control-api.ts';
import { rawSql } from '../../../test/raw-sql.ts';

type Call = Parameters<Api['call']>;

/**
 * Creates a project with a snapshot of `main`, and returns the requests that restore `dev` from its parent and from the
 * snapshot.
 */
async function shop(api: Api) {
  const { control } = api.world;
  const { project, branch: main } = await control.projects.create({});
  await control.operations.idle();
  const { branch, endpoints } = await control.branches.create(project, { name: 'dev' }, [{}]);
  api.world.computes.clusters.set(branch.timeline_id, api.world.computes.clusters.get(main.timeline_id)!);
  await control.endpoints.lifecycle.wake(endpoints[0]!.id);
  const { snapshot } = await control.snapshots.create(project.id, main.id, {});
  const path = `/projects/${project.id}`;
  const dev = `${path}/branches/${branch.id}`;
  const finalize = { target_branch_id: branch.id, finalize_restore: true };
  const restores: Readonly<Record<string, Call>> = {
    'its parent': ['POST', `${dev}/restore`, { source_branch_id: main.id }],
    'a snapshot': ['POST', `${path}/snapshots/${snapshot.holder}/restore`, finalize],
  };
  return { project, path, dev, restores };
}

/** Blocks the calls of a method until `goOn` is called. `isReached` resolves at the first call. */
function pause<Name extends string>(owner: Record<Name, (...asked: never[]) => Promise<unknown>>, name: Name) {
  const [reached, mayGoOn] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const method = owner[name].bind(owner);
  owner[name] = (...asked) => (reached.resolve(), mayGoOn.promise.then(() => method(...asked)));
  return { isReached: reached.promise, goOn: mayGoOn.resolve };
}

for (const source of ['its parent', 'a snapshot']) {
  test(`role and database changes get HTTP 423 during a restore from ${source}`, async () => {
    await using api = new Api();
    const { dev, restores } = await shop(api);
    const suspend = pause(api.world.computes, 'suspend');
    const restored = api.ok(200, ...restores[source]!);
    await suspend.isReached;
    const changes: readonly Call[] = [
      ['POST', `${dev}/roles/stratadb_owner/reset_password`],
      ['POST', `${dev}/roles`, { role: { name: 'ann' } }],
      ['DELETE', `${dev}/roles/ann`],
      ['POST', `${dev}/databases`, { database: { name: 'notes', owner_name: 'stratadb_owner' } }],
      ['PATCH', `${dev}/databases/stratadb`, { database: { name: 'shop' } }],
      ['DELETE', `${dev}/databases/stratadb`],
      restores['its parent']!,
    ];
    try {
      for (const change of changes) await api.refused(423, ['dev', 'being restored'], ...change);
      await api.ok(200, 'GET', `${dev}/roles`);
    } finally {
      suspend.goOn();
    }
    await restored;
    assert.equal(api.world.metadata.all(rawSql('SELECT 1 FROM passwords')).length, 1);
    await api.ok(201, ...changes[1]!);
  });

  test(`a restore from ${source} waits for a role change that is already running`, async () => {
    await using api = new Api();
    const { computes } = api.world;
    const { dev, restores } = await shop(api);
    const change = pause(computes, 'changeCatalog');
    const changed = api.ok(201, 'POST', `${dev}/roles`, { role: { name: 'ann' } });
    await change.isReached;
    const restored = api.ok(200, ...restores[source]!);
    for (let count = 0; count < 20; count++) await turn();
    change.goOn();
    await Promise.all([changed, restored]);
    assert.match(computes.calls.join(), /create-role .*,suspend /);
  });
}

test('a request to change a branch gets HTTP 423 while the branch is being created', async () => {
  await using api = new Api();
  const { control, storage } = api.world;
  const { project, path } = await shop(api);
  const creation = pause(storage, 'createTimeline');
  const created = control.branches.create(project, { name: 'new' }, []);
  await creation.isReached;
  const { id } = control.branches.all(project.id).find(({ name }) => name === 'new')!;
  const branch = `${path}/branches/${id}`;
  const changes: readonly Call[] = [
    ['POST', `${branch}/set_as_default`],
    ['POST', `${branch}/roles`, { role: { name: 'ann' } }],
    ['POST', `${branch}/snapshot`],
    ['POST', `${path}/endpoints`, { endpoint: { branch_id: id, type: 'read_write' } }],
    ['POST', `${path}/branches`, { branch: { parent_id: id } }],
    ['DELETE', branch],
    ['DELETE', path],
  ];
  try {
    for (const change of changes) await api.refused(423, ['new', 'being created'], ...change);
  } finally {
    creation.goOn();
  }
  await created;
});
