/** Tests that a rejected `strata cluster init` leaves nothing that blocks the next command. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempDisposableSync, readdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { noMinio } from '../../test/clients/programs.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { startMinio } from '../../test/object-store/s3-servers.ts';
import { initCluster } from './setup.ts';

test('a rejected bucket or metadata database leaves no keys and no metadata', { skip: noMinio }, async (context) => {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'strata-setup-'));
  const minio = await startMinio();
  context.after(() => minio.stop());
  process.env['AWS_ACCESS_KEY_ID'] = minio.credentials.accessKeyId;
  process.env['AWS_SECRET_ACCESS_KEY'] = minio.credentials.secretAccessKey;
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start();
  const admin = await postgres.connect();
  for (const sql of ['CREATE DATABASE second', 'CREATE ROLE guest LOGIN']) await admin.query(sql);
  const init = (directory: string, prefix: string, database: string, user = 'postgres') =>
    initCluster({
      ...{ dataDir: join(scratch.path, directory), domain: undefined },
      objectStore: `s3://${prefix}?endpoint=${minio.endpoint}`,
      state: `postgres:///${database}?user=${user}&host=${postgres.socketDir}`,
    });

  assert(existsSync((await init('first', 'strata/first', 'postgres')).recoveryKeyFile));
  await assert.rejects(init('second', 'strata/first', 'second'), /another platform.*"strata cluster recover /);
  await assert.rejects(init('second', 'missing/second', 'second'), /check the name of the bucket/);
  await assert.rejects(init('second', 'strata/second', 'postgres'), /metadata database is not empty/);
  assert(!existsSync(join(scratch.path, 'second')));
  await assert.rejects(init('second', 'strata/second', 'second', 'guest'), /permission denied/);
  assert.doesNotMatch(readdirSync(join(scratch.path, 'second')).join(), /json|key|tls|state/);
  assert.equal((await (await postgres.connect('second')).query('SELECT FROM pg_stat_user_tables')).rowCount, 0);
  await init('second', 'strata/second', 'second');
});
