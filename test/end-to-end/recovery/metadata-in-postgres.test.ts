/** Tests the recovery of a machine whose external metadata database has survived. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slow } from '../../extent.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';
import { LostMachines } from './lost-machines.ts';

test('the old and the recovered platform cannot use the metadata of each other', slow(), async () => {
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb([], 'postgres');
  await postgres.start();
  await (await postgres.connect()).query('CREATE DATABASE recovered');
  const state = (name: string) => ['--state', `postgres:///${name}?user=postgres&host=${postgres.socketDir}`];
  await using machines = new LostMachines();
  const old = await machines.startFirst(...state('postgres'));
  await old.psql('CREATE TABLE t AS SELECT 1 AS n');
  await old.stop();

  await assert.rejects(machines.start(...state('recovered'), '--object-store', machines.store), /"strata recover /);
  await machines.recover();
  await assert.rejects(machines.start(...state('postgres')), /a recovered platform needs an empty one/);
  const recovered = await machines.start(...state('recovered'));
  assert.equal(await recovered.psql('TABLE t'), '1');
  await recovered.stop();
  await assert.rejects(old.start(state('recovered')), /metadata of another platform/);
});
