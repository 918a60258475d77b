import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { examine } from '../doctor.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import { branchPointOf } from '../metadata/branch-versions.ts';
import { heldBy } from '../metadata/conditions.ts';
import { ORDINARY } from '../metadata/branch-kinds.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { MIGRATIONS } from '../metadata/migrations/schema.ts';
import { emptyDatabase } from '../metadata/postgres-schema.ts';
import { compile, type Query } from '../metadata/query.ts';
import { temporaryIds } from './temporary-branches.ts';

const HOUR_MS = 3_600_000;

async function areStoredAfter(world: World, ms: number, ...branches: BranchRow[]): Promise<boolean[]> {
  world.nowMs += ms;
  world.control.dueWork.runOnce();
  await world.control.operations.idle();
  return branches.map((branch) => world.storage.timelines.has(branch.timeline_id));
}

for (const end of ['its scope', 'a crash']) {
  test(`a temporary branch ends with ${end}, unless it has become a user's`, async () => {
    await using world = new World();
    const { branches, projects } = world.control;
    const point = branchPointOf((await projects.create({})).branch);
    const scope = branches.temporary.scope('upgrade');
    const creating = branches.createAt(point, scope.reserve(), { type: 'read_write' });
    branches.temporary.sweep();
    const [copy, result] = [await creating, await branches.createAt(point, scope.reserve())];
    assert.equal(labelOf(world.metadata, copy), 'temporary copy of main (major upgrade)');
    assert.deepEqual(await areStoredAfter(world, HOUR_MS, copy, result), [true, true], 'although its endpoint is idle');
    world.metadata.update('branches', result.id, ORDINARY);
    if (end === 'its scope') scope[Symbol.dispose]();
    else {
      world.die();
      await world.restart();
    }
    assert.notEqual(world.metadata.byId('branches', copy.id)?.deleted_at, null);
    assert.deepEqual(await areStoredAfter(world, 0, copy, result), [false, true]);
  });
}

test("a failed removal does not replace the work's error, and the next sweep repeats it", async (context) => {
  await using world = new World();
  const { branches, projects, pastBranches } = world.control;
  const { project, branch } = await projects.create({});
  context.mock.method(branches, 'remove').mock.mockImplementationOnce(() => assert.fail('the disk is full'));
  let copy: BranchRow;
  const work = (past: BranchRow) => ((copy = past), Promise.reject(new Error('the diff failed')));
  await assert.rejects(pastBranches.use(project.id, { branchId: branch.id }, work), /the diff failed/);
  assert.equal(world.metadata.byId('branches', copy!.id)?.kind, 'temporary');
  assert.deepEqual(await areStoredAfter(world, 0, copy!), [false]);
});

test('a branch that cannot be removed keeps no other, and only a full sweep visits it again', async (context) => {
  await using world = new World();
  const { branches, projects } = world.control;
  const point = branchPointOf((await projects.create({})).branch);
  const scope = branches.temporary.scope('read');
  const stuck = await branches.createAt(point, scope.reserve());
  const other = await branches.createAt(point, scope.reserve());
  const remove = branches.remove.bind(branches);
  const { mock } = context.mock.method(branches, 'remove', (row: BranchRow) =>
    row.id === stuck.id ? assert.fail('damaged') : remove(row),
  );
  scope[Symbol.dispose]();
  branches.temporary.scope('read')[Symbol.dispose]();
  assert.equal(mock.callCount(), 2);
  assert.deepEqual(await areStoredAfter(world, 0, stuck, other), [true, false]);
});

test('a branch that leaves the full cache is removed at once', async () => {
  await using world = new World();
  const { project, branch } = await world.control.projects.create({});
  const read = () => world.control.pastBranches.use(project.id, { branchId: branch.id }, () => Promise.resolve());
  await Promise.all(Array.from({ length: 6 }, read));
  assert.equal(world.metadata.all(temporaryIds()).length, 4);
});

for (const end of ['its scope', 'a crash during the copy']) {
  test(`a temporary schema-only branch leaves nothing after ${end}`, async (context) => {
    await using world = new World();
    const { branches, projects, schemaBranches } = world.control;
    const { project } = await projects.create({});
    const timelineCount = world.storage.timelines.size;
    const scope = branches.temporary.scope('read');
    if (end !== 'its scope') context.mock.method(schemaBranches, 'finish', () => Promise.resolve());
    const { branch } = await schemaBranches.create(project, {}, [], scope.reserve());
    assert.match(labelOf(world.metadata, branch), /^temporary copy of main/);
    assert.deepEqual([branch.kind, branches.count(project.id)], ['temporary', 1]);
    if (end === 'its scope') scope[Symbol.dispose]();
    else {
      world.die();
      await world.restart();
    }
    await world.control.operations.idle();
    assert.equal(world.control.branches.stored(project.id).length, 1);
    assert.equal(world.storage.timelines.size, timelineCount);
  });
}

test('a cached branch gets the label of its next use, and does not expire during it', async () => {
  await using world = new World();
  const { projects, pastBranches } = world.control;
  const { project, branch } = await projects.create({});
  const cached = await pastBranches.use(project.id, { branchId: branch.id }, (past) => Promise.resolve(past));
  // Masking has its own copies, because their computes do not load pg_cron.
  const masked = await pastBranches.use(project.id, { branchId: branch.id, purpose: 'mask' }, (past) =>
    Promise.resolve(past),
  );
  assert.notEqual(masked.id, cached.id);
  assert.match(labelOf(world.metadata, masked), /\(masking\)/);
  await pastBranches.use(project.id, { branchId: branch.id, purpose: 'upgrade' }, async () => {
    assert.match(labelOf(world.metadata, world.metadata.byId('branches', cached.id)!), /\(major upgrade\)/);
    assert.deepEqual(await areStoredAfter(world, HOUR_MS, cached), [true]);
  });
  assert.deepEqual(await areStoredAfter(world, 0, cached), [true]);
  assert.deepEqual(await areStoredAfter(world, HOUR_MS, cached), [false]);
});

test('a branch with an unknown or inconsistent kind keeps its data, and doctor reports it', async () => {
  await using world = new World();
  const { project, branch } = await world.control.projects.create({});
  const damages: object[][] = [
    [{ kind: 'of_a_later_release', holder: null }],
    ...['past', 'merge', 'other', null].map((value) => [{ kept_for: value }]),
    ...['past', 'shard:', 'other'].map((value) => [ORDINARY, { kept_for: value }]),
    ...['temporary', 'merge_base', 'shard'].map((kind) => [{ kind, holder: null }, { kept_for: 'snap-a-b-1' }]),
    [{ kind: 'shard', holder: null }],
    [{ kind: 'branch', holder: 'snap-a-b-1' }, { kept_for: null }],
  ];
  const rows: BranchRow[] = [];
  for (const [index, changes] of damages.entries()) {
    const { snapshot } = await world.control.snapshots.create(project.id, branch.id, { name: `v${index}` });
    rows.push(snapshot);
    for (const change of changes) world.metadata.update('branches', snapshot.id, change);
  }
  for (let start = 0; start < 2; start++) {
    world.die();
    await world.restart();
    const findings = await examine(world.control, true);
    assert.equal(findings.filter(({ problem }) => problem.includes('kind is unknown')).length, rows.length);
    assert.deepEqual(await areStoredAfter(world, 1000 * HOUR_MS, ...rows), Array(rows.length).fill(true));
  }
});

test('internal branches are found through an index', () => {
  using database = emptyDatabase(MIGRATIONS);
  const kinds = ['snapshot', 'shard', 'merge_base', 'schema_source'] as const;
  const queries: Query<unknown>[] = [temporaryIds(), ...kinds.map((kind) => heldBy(kind, 'id'))];
  for (const [sql, parameters] of queries.map(compile)) {
    const plan = database.prepare(`EXPLAIN QUERY PLAN ${sql}`).all(...parameters);
    assert.match(JSON.stringify(plan), /SEARCH branches USING INDEX branches_kind/);
  }
});

test('a removal destroys nothing if its transaction rolls back', async () => {
  await using world = new World();
  const { branch } = await world.control.projects.create({});
  const change = () => {
    world.control.branches.remove(branch);
    throw new Error('a later step failed');
  };
  assert.throws(() => world.metadata.transaction(change), /a later step/);
  assert.deepEqual(await areStoredAfter(world, 0, branch), [true]);
});
