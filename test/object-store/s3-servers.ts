/**
 * The S3 servers that tests run against: MinIO on loopback, and any server named by STRATA_TEST_S3_ENDPOINT and
 * STRATA_TEST_S3_BUCKET, with the usual AWS credentials. Tests write only under a random prefix.
 */
import { spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { CreateBucketCommand, S3Client } from '@aws-sdk/client-s3';
import { freePort } from '../../src/base/net/free-port.ts';
import { detectFeatures, type S3Features } from '../../src/object-store/s3-features.ts';
import type { S3Credentials } from '../../src/object-store/s3-connector.ts';
import { MINIO } from '../clients/programs.ts';

export interface S3Server {
  readonly name: string;
  readonly endpoint: string;
  readonly bucket: string;
  readonly credentials: S3Credentials | undefined;
  readonly abilities: S3Features;
  stop(): Promise<void>;
}

export interface MinioServer extends S3Server {
  readonly credentials: S3Credentials;
  signal(signal: NodeJS.Signals): void;
}

const BUCKET = 'strata';
const START_MS = 120_000;

export async function startMinio(host = '127.0.0.1'): Promise<MinioServer> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-minio-'));
  const credentials = { accessKeyId: 'strata', secretAccessKey: 'strata-secret' };
  const [port, consolePort] = [await freePort(), await freePort()];
  const address = ['--address', `${host}:${port}`, '--console-address', `127.0.0.1:${consolePort}`];
  const { accessKeyId, secretAccessKey } = credentials;
  const env = { HOME: directory, MINIO_ROOT_USER: accessKeyId, MINIO_ROOT_PASSWORD: secretAccessKey };
  const child = spawn(MINIO, ['server', '--quiet', ...address, directory], { stdio: 'ignore', env });
  killAtExit(child);
  await waitForPort(host, port);
  const endpoint = `http://${host}:${port}`;
  const client = new S3Client({ endpoint, region: 'us-east-1', forcePathStyle: true, credentials, maxAttempts: 10 });
  await client.send(new CreateBucketCommand({ Bucket: BUCKET }));
  client.destroy();
  return {
    name: 'MinIO',
    endpoint,
    bucket: BUCKET,
    credentials,
    abilities: { checksums: 'crc32', supportsIfAbsent: true },
    signal: (signal) => void child.kill(signal),
    stop: async () => {
      await stopChild(child);
      rmSync(directory, { recursive: true, force: true });
    },
  };
}

/** Returns the server that STRATA_TEST_S3_ENDPOINT and STRATA_TEST_S3_BUCKET name, or undefined if they are not set. */
export async function namedServer(): Promise<S3Server | undefined> {
  const endpoint = process.env['STRATA_TEST_S3_ENDPOINT'];
  const bucket = process.env['STRATA_TEST_S3_BUCKET'];
  if (endpoint === undefined || bucket === undefined) return undefined;
  const abilities = await detectFeatures({ endpoint, bucket, prefix: 'test-abilities' });
  return { name: endpoint, endpoint, bucket, credentials: undefined, abilities, stop: async () => {} };
}

function killAtExit(child: ChildProcess): void {
  process.once('exit', () => child.kill('SIGKILL'));
}

async function stopChild(child: ChildProcess): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return;
  const exit = once(child, 'exit');
  child.kill('SIGKILL');
  await exit;
}

async function waitForPort(host: string, port: number): Promise<void> {
  for (const deadline = Date.now() + START_MS; Date.now() < deadline; await sleep(50)) {
    const socket = connect(port, host);
    const isOpen = await once(socket, 'connect').then(
      () => true,
      () => false,
    );
    socket.destroy();
    if (isOpen) return;
  }
  throw new Error(`nothing listens on port ${port} after ${START_MS} ms`);
}
