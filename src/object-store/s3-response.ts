/**
 * Validates that a response really is S3's response to the request. A captive portal, proxy, web server or console on
 * the same port also responds, often with HTTP 200, and a client that only looks for known XML elements would read such
 * a page as an empty listing. Every response is therefore checked before the client parses it:
 *
 * - Listings, batch deletions and the start and end of a multipart upload return complete XML with the expected root
 *   element.
 * - Reads and puts return an ETag. Puts and single deletions return no body.
 * - No response is compressed, because we never ask for compression.
 * - Errors are XML too. A 404 is trusted only with such a body, except for HEAD, whose response has none.
 *
 * S3 sends `<Error>` with HTTP 200 if it fails after starting its response. That is converted to an error.
 */
import type { S3Client } from '@aws-sdk/client-s3';

/**
 * For each SDK command, the expected prefix of the name of the XML root element in its S3 response. Only a prefix is
 * checked, because the names end in `Result` on AWS and in `Output` on some other servers.
 */
const ROOT_OF: Readonly<Record<string, string>> = {
  ListObjectsV2Command: 'ListBucketResult',
  ListMultipartUploadsCommand: 'ListMultipartUploads',
  DeleteObjectsCommand: 'Delete',
  GetBucketVersioningCommand: 'VersioningConfiguration',
  GetBucketLifecycleConfigurationCommand: 'LifecycleConfiguration',
  CreateMultipartUploadCommand: 'InitiateMultipartUpload',
  CompleteMultipartUploadCommand: 'CompleteMultipartUpload',
};
const HAVE_ETAG: ReadonlySet<string> = new Set([
  'GetObjectCommand',
  'HeadObjectCommand',
  'PutObjectCommand',
  'UploadPartCommand',
]);
const BODY_BYTES_MAX = 16 * 1024 * 1024;
const SHOWN_LENGTH = 60;

interface Answer {
  statusCode: number;
  readonly headers: Readonly<Record<string, string | undefined>>;
  body?: AsyncIterable<Uint8Array> | Uint8Array;
}

/** The response did not come from S3 or does not match the request. A retry may succeed. */
class InvalidResponseError extends Error {
  override readonly name = 'NoAnswer';

  constructor({ statusCode, headers }: Answer, what: string) {
    const type = headers['content-type'] === undefined ? '' : ` of type ${headers['content-type']}`;
    const next =
      'check whether a proxy or a captive portal intercepts the request, or another server listens on this endpoint';
    super(`HTTP ${statusCode}${type}, ${what}, is not a valid S3 response to this request: ${next}`);
  }
}

export function validateResponses(client: S3Client): void {
  client.middlewareStack.add(
    (next, { commandName = '' }) =>
      async (args) => {
        const result = await next(args);
        await validateResponse(commandName, result.response as Answer);
        return result;
      },
    { step: 'deserialize', priority: 'low' },
  );
}

async function validateResponse(command: string, answer: Answer): Promise<void> {
  const { headers, statusCode } = answer;
  const coding = headers['content-encoding'] ?? '';
  if (!['', 'identity', 'aws-chunked'].includes(coding))
    throw new InvalidResponseError(answer, `compressed with ${coding}`);
  const isSuccess = statusCode < 300;
  if (isPage(answer)) {
    const begin = command === 'HeadObjectCommand' ? '' : await readBody(answer);
    throw new InvalidResponseError(answer, described(begin));
  }
  if (isSuccess && HAVE_ETAG.has(command) && !headers['etag']) {
    throw new InvalidResponseError(answer, `without an ETag, ${described(await readBody(answer))}`);
  }
  if (command === 'HeadObjectCommand' || (isSuccess && command === 'GetObjectCommand')) return;
  const text = await readBody(answer);
  const root = rootOf(text);
  if (root === 'Error') {
    if (isSuccess) answer.statusCode = 503;
    return;
  }
  const expected = isSuccess ? ROOT_OF[command] : undefined;
  // Accept an error response without a body, because its HTTP status is enough to classify it. Reject a 404 without a
  // body, though: it might not come from S3, and would make an existing object look missing.
  const isRight =
    expected === undefined ? text.trim() === '' && statusCode !== 404 : root?.startsWith(expected) === true;
  if (!isRight) throw new InvalidResponseError(answer, described(text));
}

/**
 * Returns true if the response is a web page rather than an S3 response. An HTML content type is not enough, because
 * some S3 servers label responses as HTML. The response must also lack the headers of S3 and of Google Cloud Storage.
 */
function isPage({ headers }: Answer): boolean {
  const isHtml = headers['content-type']?.startsWith('text/html') === true;
  return isHtml && !Object.keys(headers).some((name) => /^x-(amz|goog-|guploader-)/.test(name));
}

/**
 * Returns the response body as text. Reading consumes the body, so it is put back into the response for the AWS SDK to
 * parse.
 */
async function readBody(answer: Answer): Promise<string> {
  const chunks: Uint8Array[] = [];
  let length = 0;
  if (answer.body instanceof Uint8Array) chunks.push(answer.body);
  else {
    for await (const chunk of answer.body ?? []) {
      chunks.push(chunk);
      length += chunk.length;
      if (length > BODY_BYTES_MAX) throw new InvalidResponseError(answer, `more than ${BODY_BYTES_MAX} bytes`);
    }
  }
  const bytes = Buffer.concat(chunks);
  answer.body = new Uint8Array(bytes);
  return bytes.toString();
}

/** Returns the name of the XML root element, or undefined if the text is not XML or is truncated. */
function rootOf(text: string): string | undefined {
  const [, name, end] = /^\s*(?:<\?xml[^>]*>\s*)?<([A-Za-z]+)(?:\s[^>]*?)?(\/?)>/.exec(text) ?? [];
  if (name === undefined) return undefined;
  return end === '/' || text.trimEnd().endsWith(`</${name}>`) ? name : undefined;
}

function described(text: string): string {
  if (text.trim() === '') return 'without a body';
  const begin = text.trim().slice(0, SHOWN_LENGTH).replaceAll(/\s+/g, ' ');
  return `which begins with ${JSON.stringify(begin)}`;
}
