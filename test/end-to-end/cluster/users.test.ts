import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Session } from '../../../src/api/access/sign-in.ts';
import type { Invitation, SeenPassword } from '../../../src/api/v2/team/users.ts';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';

const options = slowIf(!hasNamespaces, noMinio);

test('logins, invitations and the record of who saw a password survive a failover', options, async (context) => {
  const cluster = await TestCluster.start();
  context.after(() => cluster.destroy());
  cluster.addStandby();
  const standby = await cluster.launch('control-2');
  const { projects } = await cluster.api<{ projects: { id: string }[] }>('GET', '/projects');
  const at = `/projects/${projects[0]!.id}`;
  const invite = async (name: string) => {
    const body = { name, role: 'maintainer' };
    const { invitation } = await cluster.api<{ invitation: Invitation }>('POST', `${at}/members`, body);
    return /^\/#invitation=([\w-]+)&ca=[\da-f]{64}$/.exec(invitation.path)![1]!;
  };
  const accept = async (code: string) =>
    (JSON.parse(await cluster.http('POST', '/console/invitation/accept', { code }, '')) as Session).key;
  const [used, unused] = [await invite('Ada'), await invite('bob')];
  const ada = await accept(used);
  await cluster.api('GET', `${at}/connection_uri?database_name=stratadb&role_name=stratadb_owner`, undefined, ada);

  await standby.printed(/standing by/);
  await cluster.stop('control');
  await standby.printed(/^ready$/m);
  cluster.leader = 'control-2';

  assert.equal((await cluster.api<{ name: string }>('GET', '/users/me', undefined, ada)).name, 'Ada');
  await assert.rejects(accept(used), /401/);
  const bob = await accept(unused);
  const keep = { accept_known_passwords: true };
  await cluster.api('PUT', `${at}/members/ada`, { role: 'viewer', ...keep }, bob);
  const { passwords } = await cluster.api<{ passwords: SeenPassword[] }>('DELETE', '/users/ada', keep);
  assert.deepEqual(
    passwords.map((each) => [each.branch_name, each.role_name]),
    [['main', 'stratadb_owner']],
  );
  await assert.rejects(cluster.api('GET', '/users/me', undefined, ada), /401/);
});
