import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { fails, World } from '../../../test/harness/fake-world.ts';
import type { JobRefs } from '../../api/jobs/job.ts';
import { JOB_KINDS, type JobKind } from '../../api/jobs/job-kinds.ts';
import { restoreBranch } from '../point-in-time/restores.ts';
import type { BranchRow, ProjectRow } from '../metadata/metadata.ts';

// The rules of docs/operations/jobs.md, stated independently of the table.
const REPLACING = ['restore', 'finalize_restore', 'schema_reset', 'upgrade', 'fast_forward', 'cutover'];
const WRITING = ['merge', 'merge_script', 'mask_copy', 'mask_refresh', 'dump_import'];
const RESHARDING = ['shard_init', 'shard_remove', 'shard_split', 'shard_undo'];
const MERGING = ['merge', 'merge_script', 'fast_forward'];
const KINDS = Object.keys(JOB_KINDS) as JobKind[];

let world: World;
let control: World['control'];
let operations: World['control']['operations'];
let project: ProjectRow;
let main: BranchRow, dev: BranchRow;
let onMain: JobRefs, onDev: JobRefs;
before(async () => {
  world = new World();
  ({ control } = world);
  ({ operations } = control);
  ({ project, branch: main } = await control.projects.create({}));
  ({ branch: dev } = await control.branches.create(project, { name: 'dev' }, []));
  [onMain, onDev] = [main, dev].map(({ id }) => ({ projectId: project.id, branchId: id })) as [JobRefs, JobRefs];
});
after(() => world[Symbol.asyncDispose]());

/** Starts a job whose work lasts until `end` is called. */
async function start(kind: JobKind, refs: JobRefs) {
  const mayEnd = Promise.withResolvers<void>();
  const job = { id: '', state: 'waits', error: undefined as unknown };
  const work = ({ id }: { id: string }) => (Object.assign(job, { id, state: 'runs' }), mayEnd.promise);
  const done = operations.perform(kind, refs, work).catch((error: unknown) => {
    Object.assign(job, { state: 'is rejected', error });
  });
  await turn();
  const end = async (error?: Error) => {
    if (error === undefined) mayEnd.resolve();
    else mayEnd.reject(error);
    await done;
    await turn();
  };
  return Object.assign(job, { end });
}

function expected(first: JobKind, second: JobKind): string {
  const areBoth = (kinds: readonly string[]) => kinds.includes(first) && kinds.includes(second);
  if ([MERGING, RESHARDING, ['mask_copy', 'mask_refresh']].some(areBoth)) return 'waits';
  return areBoth([...REPLACING, ...WRITING, ...RESHARDING]) && !areBoth(WRITING) ? 'is rejected' : 'runs';
}

test('each pair of jobs on one branch runs together, runs in turn, or is rejected', async () => {
  for (const [first, second] of KINDS.flatMap((a) => KINDS.map((b) => [a, b] as const))) {
    const earlier = await start(first, onDev);
    const later = await start(second, onDev);
    assert.deepEqual([earlier.state, later.state], ['runs', expected(first, second)], `${second} during ${first}`);
    if (later.state === 'is rejected') fails('locked', 'branch dev is ', earlier.id)(later.error);
    await earlier.end(new Error('a failed job releases its locks too'));
    assert.notEqual(later.state, 'waits');
    await later.end();
  }
  assert.deepEqual([operations.unfinished(), operations.locks.claims(() => true)], [[], []]);
});

test('of the jobs on different branches, only merges wait for each other', async () => {
  const locking = [...REPLACING, ...WRITING, ...RESHARDING] as JobKind[];
  for (const [first, second] of locking.flatMap((a) => locking.map((b) => [a, b] as const))) {
    const jobs = [await start(first, onMain), await start(second, onDev)];
    assert.equal(jobs[1]!.state, MERGING.includes(first) && MERGING.includes(second) ? 'waits' : 'runs');
    for (const job of jobs) await job.end();
  }
});

test('a job whose branch is deleted names that branch, and says what it has changed', async () => {
  const { branch } = await control.branches.create(project, { name: 'gone' }, []);
  control.deletedBranches.delete(project.id, branch.id);
  for (const read of [
    () => control.branches.refuseReplaced(branch),
    () => control.branches.ready(project.id, branch.id),
  ]) {
    const merging = operations.perform('merge', onMain, async () => read());
    await assert.rejects(merging, fails('not-found', 'branch gone was deleted, so nothing was merged'));
  }
});

test('a waiting job excludes nothing, and is rejected if its turn comes during a conflicting job', async () => {
  const ahead = await start('merge', onMain);
  const waiting = await start('merge', onDev);
  const restore = await start('restore', onDev);
  assert.deepEqual([waiting.state, restore.state], ['waits', 'runs']);
  await ahead.end();
  fails('locked', 'being restored')(waiting.error);
  await restore.end();
  assert.deepEqual(operations.unfinished(), []);
});

test("a merge and a change of its source's shards exclude each other", async () => {
  const jobs = [['merge', { ...onMain, sourceId: dev.id }] as const, ['shard_split', onDev] as const];
  for (const [first, second] of [jobs, jobs.toReversed()]) {
    const earlier = await start(first![0], first![1]);
    fails('locked', 'branch dev')((await start(second![0], second![1])).error);
    await earlier.end();
  }
});

test('restores lock the branch that they replace, and a rejected one leaves nothing behind', async () => {
  const { snapshot } = await control.snapshots.create(project.id, main.id, {});
  const snapshotId = snapshot.holder!;
  const { branch: restored } = await control.snapshots.restore(project, snapshotId, { target_branch_id: dev.id });
  const known = control.branches.kept(project.id).length;
  const requests = [
    () => restoreBranch(control, project.id, dev.id, { source_branch_id: main.id }),
    () => control.snapshots.restore(project, snapshotId, { target_branch_id: dev.id, finalize_restore: true }),
    () => control.snapshots.finalize(project, restored.id, undefined),
  ];
  const running = await start('dump_import', onDev);
  for (const request of requests) await assert.rejects(request(), fails('locked', 'dev', running.id));
  assert.equal(control.branches.kept(project.id).length, known);
  await running.end();
  await requests[0]!();
});
