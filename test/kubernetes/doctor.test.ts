/** Checks that `strata doctor` explains Kubernetes problems of a release, and reports nothing once they are fixed. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CheckedLoad } from './checked-load.ts';
import { cluster, eventually, NODES, run, whileCordoned } from './commands.ts';
import { sql, useProductionRelease } from './release.ts';

const release = useProductionRelease();

/** Waits until `strata doctor` fails with this finding, and returns the hint that it gives. */
async function assertDoctorReports(about: string, problem: RegExp): Promise<string> {
  const finding = await release.finding(about, problem);
  assert(finding.next_step !== undefined);
  await assert.rejects(release.cli('doctor'), ({ message }: Error) => {
    console.log(message);
    return message.includes(`${about}: `);
  });
  return finding.next_step;
}

async function assertDoctorIsSatisfied(): Promise<void> {
  await release.settle();
  await eventually('doctor reports nothing', async () => {
    // Ignore the failures that other files cause on purpose, which `strata doctor` reports for some minutes.
    const past = /^a wake failed[^;]*$|^the kernel killed its compute/;
    const findings = (await release.findings()).filter(({ problem }) => !past.test(problem));
    assert.deepEqual(findings, []);
    return true;
  });
}

test('doctor explains a pending pod', async () => {
  await assertDoctorIsSatisfied();
  await whileCordoned(NODES, async () => {
    await release.kubectl('delete', 'pod', (await release.spares())[0]!.metadata.name);
    const pending = await eventually('a pod is pending', async () => {
      return (await release.spares()).find((pod) => pod.status.phase === 'Pending');
    });
    await assertDoctorReports(`pod ${pending.metadata.name}`, /unschedulable/);
  });
  await assertDoctorIsSatisfied();
});

test('doctor names the quota that keeps the pods of a Deployment and a StatefulSet from being created', async () => {
  await release.kubectl('create', 'quota', 'limits', '--hard=limits.cpu=100,limits.memory=400Gi');
  try {
    for (const role of ['pageserver', 'safekeeper'] as const) {
      await release.kubectl('delete', 'pod', '--wait=false', (await release.pods(role))[0]!.metadata.name);
    }
    await assertDoctorReports('pageserver pods', /has 1 of 2 pods.*quota: limits/);
    await assertDoctorReports('safekeeper pods', /has 2 of 3 pods.*quota: limits/);
  } finally {
    await release.kubectl('delete', 'quota', 'limits');
  }
  await assertDoctorIsSatisfied();
});

test('doctor explains a resize that the node rejects, and the compute keeps running', async () => {
  const database = await release.createProject('large');
  const startTime = await sql(database.uri, 'SELECT pg_postmaster_start_time()::text');
  await release.cli('endpoints', 'update', '--project', database.projectId, '--cu', '64');
  await assertDoctorReports(`endpoint ${database.endpointId}`, /resize/);
  assert.equal(await sql(database.uri, 'SELECT pg_postmaster_start_time()::text'), startTime);
  await release.cli('endpoints', 'update', '--project', database.projectId, '--cu', '0.25');
  await assertDoctorIsSatisfied();
  await release.suspend(database);
});

test('doctor explains a lost volume, and an empty volume replaces the safekeeper', async (context) => {
  const load = await CheckedLoad.start(release, 'volume');
  context.after(() => load.stop());
  const members = async () => (await release.safekeepers()).map(({ id }) => id);
  const before = await members();
  const { metadata, spec } = (await release.pods('safekeeper'))[0]!;
  const claim = spec.volumes.find((each) => each.persistentVolumeClaim)!.persistentVolumeClaim!.claimName;
  const volume = await release.kubectl('get', 'pvc', claim, '--output', 'jsonpath={.spec.volumeName}');
  await release.kubectl('delete', 'pv', volume, '--wait=false');
  await release.kubectl('patch', 'pv', volume, '--patch', '{"metadata": {"finalizers": null}}');
  await release.kubectl('delete', 'pod', metadata.name);
  const nextStep = await assertDoctorReports(`volume ${claim}`, /lost/i);
  await load.check('without the volume');

  await run('sh', ['-c', /kubectl .*/.exec(nextStep)![0]]);
  await cluster('volumes');
  await assertDoctorIsSatisfied();
  assert.equal((await members()).filter((id) => !before.includes(id)).length, 1);
  // Check that the replacement safekeeper takes part in commits. Take another safekeeper down, so that there is no
  // quorum without the replacement.
  const other = (await release.pods('safekeeper'))[1]!;
  await whileCordoned([other.spec.nodeName], async () => {
    await release.kubectl('delete', 'pod', other.metadata.name);
    await load.check('with the new member');
  });
  await assertDoctorIsSatisfied();
});
