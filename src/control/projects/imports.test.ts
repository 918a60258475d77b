import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { rawSql } from '../../../test/raw-sql.ts';
import { StrataError } from '../../base/errors.ts';
import { TEMPLATE_LSN, World } from '../../../test/harness/fake-world.ts';

const DIRECTORY = { data_directory: '/var/lib/postgresql/17/main' };

test('a data directory import creates a project with a root branch and reports its notes', async () => {
  await using world = new World();
  const { row, project, endpoint } = await world.control.imports.begin({ ...DIRECTORY, name: 'shop', role_name: 'me' });
  assert.equal(row.state, 'importing');
  assert.deepEqual(await world.control.imports.progress(row), { doneBytes: 500, totalBytes: 1000 });
  await world.control.operations.idle();
  const after = world.control.imports.get(row.id);
  assert.equal(after.state, 'finished');
  assert.deepEqual(JSON.parse(after.notes), [`from ${DIRECTORY.data_directory}`, 'adopted']);
  const branch = world.control.branches.defaultBranch(project.id);
  assert.deepEqual([branch.state, branch.ancestor_lsn], ['ready', TEMPLATE_LSN]);
  assert.equal(world.storage.timelines.get(branch.timeline_id)?.ancestor, undefined);
  assert.deepEqual(
    world.control.catalog.databases(branch.id).map((row) => [row.name, row.owner_name, row.login_role]),
    [
      ['shop', 'their_owner', 'me'],
      ['postgres', 'me', 'me'],
    ],
  );
  assert.match(world.control.connectionUri(endpoint, 'me', 'shop'), /^postgresql:\/\/me:/);
  assert.equal(world.computes.specs.get(endpoint.id)?.adoption?.owner.name, 'me');
  const operationIds = world.control.endpoints.lifecycle.restart(project.id, endpoint.id);
  await world.control.operations.idle();
  assert.equal(operationIds.length, 2);
  assert.equal(world.computes.specs.get(endpoint.id)?.adoption, undefined, 'once is enough');
});

test('an import that fails in storage leaves no project and reports the error', async () => {
  await using world = new World();
  world.storage.failures.push(new StrataError('bad-request', 'block 5 is damaged'));
  const { row, project } = await world.control.imports.begin(DIRECTORY);
  await world.control.operations.idle();
  const { state, error } = world.control.imports.get(row.id);
  assert.deepEqual([state, error], ['failed', 'block 5 is damaged']);
  assert.throws(() => world.control.projects.get(project.id), { code: 'not-found' });
  assert.equal(world.storage.timelines.size, 0);
});

test('an imported cluster that cannot start is removed unless keep is set', async () => {
  await using world = new World();
  for (const keep of [false, true]) {
    world.computes.startFailures.push(new StrataError('internal', 'no such locale'));
    const { row, project } = await world.control.imports.begin({ ...DIRECTORY, keep });
    await world.control.operations.idle();
    assert.match(world.control.imports.get(row.id).error ?? '', /was read, but could not be started: no such locale/);
    if (keep) assert.equal(world.control.projects.get(project.id).id, project.id);
    else assert.throws(() => world.control.projects.get(project.id), { code: 'not-found' });
  }
});

test('an imported cluster that cannot start is kept if someone has branched it', async () => {
  await using world = new World();
  const [starting, started] = [Promise.withResolvers<void>(), Promise.withResolvers<never>()];
  world.computes.start = () => {
    starting.resolve();
    return started.promise;
  };
  const { row, project } = await world.control.imports.begin(DIRECTORY);
  await starting.promise;
  const { branch } = await world.control.branches.create(project, { name: 'mine' }, []);
  started.reject(new StrataError('internal', 'no such locale'));
  await world.control.operations.idle();
  assert.equal(world.control.imports.get(row.id).state, 'failed');
  assert.equal(world.control.branches.get(project.id, branch.id).name, 'mine');
});

test('a failed import is forgotten after a day, unless its project remains to be adopted', async () => {
  await using world = new World();
  const fail = async (keep: boolean) => {
    world.computes.startFailures.push(new StrataError('internal', 'no such locale'));
    const begun = await world.control.imports.begin({ ...DIRECTORY, keep });
    await world.control.operations.idle();
    return begun;
  };
  const [removed, kept] = [await fail(false), await fail(true)];
  world.nowMs += 25 * 3_600_000;
  await world.restart();
  assert.throws(() => world.control.imports.get(removed.row.id), { code: 'not-found' });
  await world.control.endpoints.lifecycle.wake(kept.endpoint.id);
  assert.equal(world.computes.specs.get(kept.endpoint.id)?.adoption?.owner.name, 'stratadb_owner');
});

test('an import is not abandoned if its compute first fails to start for lack of memory', async () => {
  await using world = new World();
  world.computes.startFailures.push(new StrataError('out-of-memory', 'not enough memory'));
  const { row, project, endpoint } = await world.control.imports.begin(DIRECTORY);
  await world.control.operations.idle();
  assert.equal(world.control.imports.get(row.id).error, null);
  assert.equal(world.control.projects.get(project.id).id, project.id);
  assert(world.computes.running(endpoint.id) !== undefined);
});

test('a restart abandons an import that is reading files, and resumes one starting its compute', async () => {
  await using world = new World();
  const importTimeline = world.storage.importTimeline.bind(world.storage);
  // This import never finishes, because storage is stubbed to hang. That simulates a process that died during the
  // import.
  world.storage.importTimeline = () => new Promise(() => {});
  const reading = await world.control.imports.begin(DIRECTORY);
  await turn();
  world.storage.importTimeline = importTimeline;
  await world.restart();
  await world.control.operations.idle();
  const { state, error } = world.control.imports.get(reading.row.id);
  assert.equal(state, 'failed');
  assert.match(error ?? '', /the platform stopped before the import finished.*run it again/);
  assert.throws(() => world.control.projects.get(reading.project.id), { code: 'not-found' });

  const read = await world.control.imports.begin(DIRECTORY);
  await world.control.operations.idle();
  world.control.context.metadata.run(rawSql(`UPDATE imports SET state = 'starting' WHERE id = ?`, read.row.id));
  world.control.context.metadata.run(rawSql('UPDATE branches SET catalog_is_seen = 0'));
  await world.restart();
  await world.control.operations.idle();
  assert.equal(world.control.imports.get(read.row.id).state, 'finished');
});

test('a running import can be cancelled, but a finished one cannot', async () => {
  await using world = new World();
  const { imports, operations, projects } = world.control;
  const finished = await imports.begin(DIRECTORY);
  await operations.idle();
  const [started, read] = [Promise.withResolvers<void>(), Promise.withResolvers<number>()];
  world.storage.importTimeline = () => {
    started.resolve();
    return read.promise;
  };
  const { row } = await imports.begin(DIRECTORY);
  await started.promise;
  imports.cancel(row.id);
  assert.deepEqual(world.storage.cancelled, [row.timeline_id]);
  read.resolve(TEMPLATE_LSN);
  await operations.idle();
  assert.deepEqual([imports.get(row.id).error, projects.has(row.project_id)], ['the import was cancelled', false]);
  assert.throws(() => imports.cancel(finished.row.id), { code: 'conflict' });
  assert.throws(() => imports.cancel('none'), { code: 'not-found' });
});
