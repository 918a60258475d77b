/**
 * Maps S3 and network errors to object store error kinds. The codes are listed at
 * https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html
 */
import { S3ServiceException } from '@aws-sdk/client-s3';
import { ObjectStoreError } from './object-store.ts';
import type { ObjectErrorKind } from './object-store.ts';

/** Error codes that cannot be classified by their HTTP status alone. */
const KIND_OF_CODE: Readonly<Record<string, ObjectErrorKind>> = {
  NoSuchKey: 'not-found',
  NotFound: 'not-found', // The SDK's code for a 404 on HEAD, whose response has no error body.
  NoSuchBucket: 'no-store',
  NoSuchUpload: 'rejected',
  PreconditionFailed: 'exists',
  ConditionalRequestConflict: 'transient',
  OperationAborted: 'transient',
  InvalidRange: 'damaged',
  // These errors mean that an upload was corrupted in transit. The local data is intact, so a retry can succeed.
  BadDigest: 'transient',
  XAmzContentChecksumMismatch: 'transient',
  XAmzContentSHA256Mismatch: 'transient',
  IncompleteBody: 'transient',
  RequestTimeout: 'transient',
  // The request failed because of clock skew. The AWS SDK has corrected its clock offset from this response, so a retry
  // can succeed.
  RequestTimeTooSkewed: 'transient',
  SlowDown: 'transient',
  InternalError: 'transient',
  ServiceUnavailable: 'transient',
  NotImplemented: 'unsupported',
  InvalidAccessKeyId: 'denied',
  SignatureDoesNotMatch: 'denied',
  AccessDenied: 'denied',
  ExpiredToken: 'denied',
  InvalidToken: 'denied',
  TokenRefreshRequired: 'denied',
  AccountProblem: 'denied',
};

/** Returns the error kind for an S3 error code and HTTP status. A status of 0 means unknown. */
export function kindOfS3Error(code: string, httpStatus: number): ObjectErrorKind {
  const known = KIND_OF_CODE[code];
  if (known !== undefined) return known;
  if (httpStatus === 401 || httpStatus === 403) return 'denied';
  if (httpStatus === 412) return 'exists';
  if (httpStatus === 408 || httpStatus === 429 || httpStatus === 503) return 'transient';
  if (httpStatus === 501) return 'unsupported';
  if (httpStatus >= 300 && httpStatus < 500) return 'rejected';
  return 'transient';
}

/**
 * Converts an error from the S3 client to an `ObjectStoreError`. It handles the server's error responses, and also
 * errors raised on the client side, which are mostly network failures, truncated responses or missing credentials.
 */
export function toObjectError(error: unknown, what: string): unknown {
  if (error instanceof ObjectStoreError) return error;
  if (!(error instanceof Error)) return error;
  const cause = { cause: error };
  if (error instanceof S3ServiceException) {
    const status = error.$metadata.httpStatusCode ?? 0;
    const message = `${what}: ${error.name} (HTTP ${status}): ${error.message}`;
    return new ObjectStoreError(kindOfS3Error(error.name, status), message, cause);
  }
  // The credentials or the profile are missing, so a retry will not help.
  if (error.name === 'CredentialsProviderError')
    return new ObjectStoreError('denied', `${what}: ${error.message}`, cause);
  const code = (error as NodeJS.ErrnoException).code;
  // A file system error comes from the local file of `getToFile` or `putFile`, and is not retried.
  if (code !== undefined && FILE_ERRORS.has(code)) {
    return new ObjectStoreError('rejected', `${what}: ${error.message}`, cause);
  }
  // A programming error must not be retried as a transient failure.
  if (code === undefined && (error instanceof TypeError || error instanceof RangeError)) return error;
  return new ObjectStoreError('transient', `${what}: ${code ?? error.name}: ${error.message}`, cause);
}

/**
 * Returns true if the error of a read does not tell what is wrong. A server responds with 403 for a missing object
 * unless the credentials may list the whole bucket. The response to a HEAD has no error code, so an expired token or a
 * skewed clock gives a bare 400 or 403.
 */
export function isAmbiguous(error: unknown): boolean {
  if (!(error instanceof S3ServiceException)) return false;
  const { httpStatusCode: status } = error.$metadata;
  return error.name === 'AccessDenied' || (error.name === 'Unknown' && (status === 400 || status === 403));
}

/**
 * Returns the correct signing region if the server's error reports it. If no region is configured, returns `us-east-1`,
 * where AWS responds with the correct one. See
 * https://docs.aws.amazon.com/AmazonS3/latest/userguide/VirtualHosting.html
 */
export function regionFromError(error: unknown): string | undefined {
  if (!(error instanceof Error)) return undefined;
  if (error.message === 'Region is missing') return 'us-east-1';
  const { $response: response, Region: region } = error as ErrorOfRegion;
  return response?.headers?.['x-amz-bucket-region'] ?? (typeof region === 'string' ? region : undefined);
}

interface ErrorOfRegion extends Error {
  readonly $response?: { readonly headers?: Readonly<Record<string, string | undefined>> };
  readonly Region?: unknown;
}

const FILE_ERRORS: ReadonlySet<string> = new Set(['ENOENT', 'EACCES', 'EISDIR', 'ENOTDIR', 'EPERM', 'EROFS']);
