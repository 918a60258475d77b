/** Follows a source by physical replication in a cluster, across the failure of each role that takes part. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { REAL_HEARTBEATS, TestCluster } from '../../harness/cluster.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { PhysicalFollow } from '../follow/physical-follow.ts';

const options = slow(noMinio);
const INSERT = 'INSERT INTO events SELECT generate_series(1, 1000)';

test('following survives the loss of the leader, a safekeeper and the pageserver', options, async () => {
  const cluster = await TestCluster.start();
  try {
    await using source = await FollowedSource.create();
    await source.sql(`CREATE TABLE events (n int); ${INSERT}`);
    const follow = await PhysicalFollow.start(cluster, source.url(), 'prod');
    await follow.catchUp(source);

    cluster.addStandby();
    const standby = await cluster.launch('control-2', REAL_HEARTBEATS);
    await standby.printed(/standing by/);
    await cluster.kill('control');
    await source.sql(INSERT);
    await standby.printed(/^ready$/m);
    cluster.leader = 'control-2';
    await follow.catchUp(source);

    await cluster.kill('safekeeper-1');
    await cluster.kill('pageserver-1');
    await source.sql(INSERT);
    await follow.catchUp(source);
    await cluster.start('pageserver-1');

    await cluster.api('POST', `${follow.path}/follow/cutover`, { checksums: true });
    const uri = await follow.ownerUri(follow.branchId);
    assert.equal(await cluster.sql(uri, `${INSERT}; SELECT count(*) FROM events`), '4000');
    await source.sql('DELETE FROM events WHERE ctid = (SELECT min(ctid) FROM events)');
    const late = await cluster.api<{ late_writes: { old_row?: object }[] }>('GET', `${follow.path}/follow/late_writes`);
    assert(late.late_writes.every((write) => write.old_row !== undefined));
    await cluster.api('DELETE', `${follow.path}/follow`);
    assert.deepEqual(await source.replicationObjects(), []);
  } catch (error) {
    console.error(cluster.logs());
    throw error;
  } finally {
    await cluster.destroy();
  }
});
