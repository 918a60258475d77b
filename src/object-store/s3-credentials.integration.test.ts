import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { S3Client } from '@aws-sdk/client-s3';
import { MemoryS3, s3Error } from '../../test/object-store/memory-s3.ts';
import { rejectsWith } from './object-store.contract.ts';
import { regionFromError } from './s3-error.ts';
import { S3Store } from './s3-store.ts';

let server: MemoryS3;
let directory: string;
const environment = process.env;

before(async () => {
  server = await MemoryS3.start();
  directory = mkdtempSync(join(tmpdir(), 'strata-s3-credentials-'));
  const { AWS_ACCESS_KEY_ID: _id, AWS_SECRET_ACCESS_KEY: _key, AWS_PROFILE: _profile, AWS_REGION: _region, ...rest } = environment; // prettier-ignore
  process.env = {
    ...rest,
    AWS_EC2_METADATA_DISABLED: 'true',
    AWS_SHARED_CREDENTIALS_FILE: join(directory, 'credentials'),
    AWS_CONFIG_FILE: join(directory, 'config'),
  };
});
after(async () => {
  process.env = environment;
  await server.stop();
  rmSync(directory, { recursive: true });
});

/** Makes the server accept only requests signed with this access key. */
function accept(accessKeyId: string): void {
  server.answer = ({ headers }) => {
    return headers.authorization?.includes(`Credential=${accessKeyId}/`) === true
      ? undefined
      : s3Error(400, 'ExpiredToken');
  };
}

function writeSources(accessKeyId: string): void {
  const file =
    `[file]\naws_access_key_id = ${accessKeyId}\naws_secret_access_key = s\naws_session_token = ` +
    `of-${accessKeyId}\n`;
  const answer = { Version: 1, AccessKeyId: accessKeyId, SecretAccessKey: 's', SessionToken: `of-${accessKeyId}` };
  writeFileSync(join(directory, 'credentials'), file);
  writeFileSync(join(directory, 'answer'), JSON.stringify(answer));
  writeFileSync(
    join(directory, 'config'),
    `[profile program]\ncredential_process = cat ${join(directory, 'answer')}\n`,
  );
}

for (const profile of ['file', 'program']) {
  test(`expired S3 credentials are reloaded from the ${profile} that supplied them`, async () => {
    writeSources('FIRST');
    accept('FIRST');
    const store = new S3Store({ bucket: server.bucket, endpoint: server.endpoint, region: 'us-east-1', profile });
    await store.put('a', Buffer.from('x'));
    accept('SECOND');
    server.requests.length = 0;
    await rejectsWith(store.get('a'), 'denied');
    assert.equal(server.requests.length, 1, 'the same are not tried again');
    writeSources('SECOND');
    assert.deepEqual((await Promise.all([store.get('a'), store.get('a'), store.get('a')])).map(String), [
      'x',
      'x',
      'x',
    ]);
    server.requests.length = 0;
    await store.get('a');
    assert.equal(server.requests.length, 1, 'they are remembered');
    store.close();
  });
}

test('without a configured region, us-east-1 is tried first', async () => {
  const client = new S3Client({});
  const error = await client.config.region().then(assert.fail, (reason: unknown) => reason);
  assert.equal(regionFromError(error), 'us-east-1');
  client.destroy();
});
