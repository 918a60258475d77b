/** Finds out whether a bucket keeps deleted objects as old versions, and whether a lifecycle rule removes those. */
import { randomUUID } from 'node:crypto';
import {
  DeleteObjectCommand,
  GetBucketLifecycleConfigurationCommand,
  GetBucketVersioningCommand,
  type LifecycleRule,
  PutObjectCommand,
} from '@aws-sdk/client-s3';
import { isObjectError, TRIAL_NAME } from './object-store.ts';
import { S3Connector } from './s3-connector.ts';
import { toObjectError } from './s3-error.ts';
import type { S3StoreOptions } from './s3-store.ts';

/** `unknown` means that the bucket has versioning, and that its rules cannot be read. */
export type OldVersions = 'none' | 'expire' | 'stay' | 'unknown';

export async function findOldVersions(options: S3StoreOptions, abortSignal: AbortSignal): Promise<OldVersions> {
  const [connector, call] = [new S3Connector(options), { abortSignal }];
  const { bucket: Bucket } = options;
  const prefix = options.prefix ? `${options.prefix}/` : '';
  /** Resolves to undefined if the credentials or the server do not allow the request. */
  const ask = <T>(request: () => Promise<T>): Promise<T | undefined> =>
    connector.run(abortSignal, request).catch((error: unknown) => {
      if (isObjectError(toObjectError(error, ''), 'transient')) throw error;
      return undefined;
    });
  const deletesByMarker = async (): Promise<boolean> => {
    // No listing shows this name, so an empty location stays empty.
    const trial = { Bucket, Key: `${prefix}.${TRIAL_NAME}-${randomUUID()}` };
    await connector.client.send(new PutObjectCommand({ ...trial, Body: Buffer.of(0) }), call);
    const { VersionId: id = 'null' } = await connector.client.send(new DeleteObjectCommand(trial), call);
    return id !== 'null';
  };
  const readRules = (): Promise<LifecycleRule[]> =>
    connector.client.send(new GetBucketLifecycleConfigurationCommand({ Bucket }), call).then(
      ({ Rules: rules = [] }) => rules,
      (error: Error) => (error.name === 'NoSuchLifecycleConfiguration' ? [] : Promise.reject(error)),
    );
  try {
    const versioning = await ask(() => connector.client.send(new GetBucketVersioningCommand({ Bucket }), call));
    if (!(versioning === undefined ? await ask(deletesByMarker) : versioning.Status === 'Enabled')) return 'none';
    const rules = (await ask(readRules))?.filter((rule) => coversAll(rule, prefix));
    if (rules === undefined) return 'unknown';
    const expires =
      rules.some((rule) => rule.NoncurrentVersionExpiration?.NoncurrentDays !== undefined) &&
      rules.some((rule) => rule.Expiration?.ExpiredObjectDeleteMarker === true);
    return expires ? 'expire' : 'stay';
  } finally {
    connector.close();
  }
}

/** Most objects have one old version, so a rule that keeps the newest of those removes nothing. */
function coversAll(rule: LifecycleRule, prefix: string): boolean {
  const { Prefix: covered = rule.Prefix ?? '', ...conditions } = rule.Filter ?? {};
  const hasCondition = Object.values(conditions).some(Boolean);
  const keepsSome = Boolean(rule.NoncurrentVersionExpiration?.NewerNoncurrentVersions);
  return rule.Status === 'Enabled' && prefix.startsWith(covered) && !hasCondition && !keepsSome;
}
