/** Recovers from a versioned bucket that rclone has filled, with temporary credentials that expire meanwhile. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { promisify } from 'node:util';
import {
  CreateBucketCommand,
  ListObjectsV2Command,
  ListObjectVersionsCommand,
  PutBucketLifecycleConfigurationCommand,
  PutBucketVersioningCommand,
  PutObjectCommand,
  S3Client,
} from '@aws-sdk/client-s3';
import { noMinio, noRclone } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { FaultProxy } from '../../object-store/fault-proxy.ts';
import { type MinioServer, startMinio } from '../../object-store/s3-servers.ts';
import { assertScrubIsClean, LostMachines } from './lost-machines.ts';

const run = promisify(execFile);
const Bucket = 'copy';
const POLICY = JSON.stringify({
  Version: '2012-10-17',
  Statement: [
    { Action: ['s3:GetObject', 's3:PutObject', 's3:DeleteObject'], Resource: [`arn:aws:s3:::${Bucket}/data/*`] },
    {
      Action: ['s3:ListBucket'],
      Resource: [`arn:aws:s3:::${Bucket}`],
      Condition: { StringLike: { 's3:prefix': ['data/*'] } },
    },
    { Action: ['s3:GetLifecycleConfiguration'], Resource: [`arn:aws:s3:::${Bucket}`] },
  ].map((statement) => ({ Effect: 'Allow', ...statement })),
});

/** Writes new temporary credentials from MinIO's STS to `file`, as a credential helper does. Returns their key's ID. */
async function issueCredentials({ endpoint, credentials }: MinioServer, file: string): Promise<string> {
  const form = new URLSearchParams({ Action: 'AssumeRole', Version: '2011-06-15', Policy: POLICY });
  const user = `${credentials.accessKeyId}:${credentials.secretAccessKey}`;
  const signing = ['--aws-sigv4', 'aws:amz:us-east-1:sts', '--user', user];
  const { stdout } = await run('curl', ['-fsS', '--noproxy', '*', ...signing, '--data', String(form), `${endpoint}/`]);
  const [id, secret, token] = ['AccessKeyId', 'SecretAccessKey', 'SessionToken'].map(
    (name) => new RegExp(`<${name}>(.*?)<`).exec(stdout)![1]!,
  );
  const lines = [`aws_access_key_id = ${id}`, `aws_secret_access_key = ${secret}`, `aws_session_token = ${token}`];
  writeFileSync(`${file}.new`, `[default]\n${lines.join('\n')}\n`);
  renameSync(`${file}.new`, file);
  return id!;
}

test('a platform returns from a copy in a versioned bucket', slow(noMinio || noRclone), async (t) => {
  const minio = await startMinio();
  await using machines = new LostMachines(minio);
  const { endpoint, credentials } = minio;
  const first = await machines.startFirst();
  await first.psql('CREATE TABLE t AS SELECT generate_series(1, 100000) AS n');
  await first.cli(['branches', 'create', 'child']);
  await machines.remove(first);

  const s3 = new S3Client({ endpoint, region: 'us-east-1', forcePathStyle: true, credentials });
  t.after(() => s3.destroy());
  await s3.send(new CreateBucketCommand({ Bucket }));
  await s3.send(new PutBucketVersioningCommand({ Bucket, VersioningConfiguration: { Status: 'Enabled' } }));
  const remote = `:s3,provider=Minio,env_auth,endpoint='${endpoint}':`;
  const { AWS_CA_BUNDLE: _bundle, ...env } = process.env;
  await run('rclone', ['--config', '', 'copy', `${remote}${minio.bucket}/data`, `${remote}${Bucket}/data`], { env });
  // Debian's rclone is older than its option for folder markers.
  const folders = new Set<string>();
  for (const { Key: key } of (await s3.send(new ListObjectsV2Command({ Bucket }))).Contents!) {
    for (let folder = dirname(key!); folder !== '.'; folder = dirname(folder)) folders.add(`${folder}/`);
  }
  for (const Key of folders) await s3.send(new PutObjectCommand({ Bucket, Key, Body: Buffer.alloc(0) }));

  // MinIO's credentials last at least 15 minutes, so the proxy ends them early, with the response of AWS.
  const proxy = await FaultProxy.start(endpoint);
  t.after(() => proxy.stop());
  const file = join(machines.directory, 'credentials');
  let keyId = await issueCredentials(minio, file);
  let rejectedCount = 0;
  proxy.chooseFault = (_line, head) => {
    if (head.includes(`Credential=${keyId}/`)) return undefined;
    rejectedCount++;
    return { kind: 'answer', status: 400, code: 'ExpiredToken' };
  };
  const renew = async () => void (keyId = await issueCredentials(minio, file));
  for (const name of ['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY']) delete process.env[name];
  Object.assign(process.env, { AWS_SHARED_CREDENTIALS_FILE: file, AWS_EC2_METADATA_DISABLED: 'true' });

  writeFileSync(machines.pauseFile, 'recovery-pinned');
  process.env['STRATA_TEST_PAUSE'] = machines.pauseFile;
  const recovery = machines.recover('--object-store', `s3://${Bucket}/data/?endpoint=${proxy.url}`);
  await Promise.race([
    recovery,
    waitUntil(() => readFileSync(machines.pauseFile, 'utf8') === '', 'it pauses', 120_000),
  ]);
  await renew();
  rmSync(machines.pauseFile);
  assert.deepEqual((await recovery).damage, []);
  assert(rejectedCount > 0);

  const platform = await machines.start();
  assert.equal(await platform.psql('SELECT count(*) FROM t'), '100000');
  await renew();
  await platform.psql('INSERT INTO t VALUES (0)');
  await platform.cli(['branches', 'create', 'later']);
  assert.match((await platform.cli(['doctor'])).stdout, /has versioning, and keeps every deleted object/);
  const expiry = {
    NoncurrentVersionExpiration: { NoncurrentDays: 1 },
    Expiration: { ExpiredObjectDeleteMarker: true },
  };
  const Rules = [{ ID: 'old', Status: 'Enabled' as const, Filter: { Prefix: 'data/' }, ...expiry }];
  await s3.send(new PutBucketLifecycleConfigurationCommand({ Bucket, LifecycleConfiguration: { Rules } }));
  assert.doesNotMatch((await platform.cli(['doctor'])).stdout, /versioning/);
  await assertScrubIsClean(platform);

  const versions = async (Prefix: string) =>
    (await s3.send(new ListObjectVersionsCommand({ Bucket, Prefix }))).Versions!.map(({ Key: key }) => key);
  const hasEpochs = async () => {
    await platform.psql('INSERT INTO t VALUES (0)');
    return (await versions('data/safekeepers/')).filter((key) => key!.includes('epoch-')).length > 8;
  };
  await waitUntil(hasEpochs, 'the safekeeper has uploaded many epochs', 120_000);
  const keys = [...(await versions('data/safekeepers/')), ...(await versions('data/owners/'))];
  assert.equal(new Set(keys).size, keys.length, 'no object has a second version');
});
