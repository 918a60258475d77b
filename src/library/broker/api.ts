/** The library's HTTP API client. It rejects with the API's own error codes. */
import { type IncomingMessage, request as httpRequest } from 'node:http';
import { request as httpsRequest } from 'node:https';
import { text } from 'node:stream/consumers';
import manifest from '../../../package.json' with { type: 'json' };
import { describeRisks, type Risk } from '../../api/access/risks.ts';
import { ApiClient, type EncodedRequest } from '../../api/client/api-client.ts';
import { compareReleases, explainError, platformRelease, type ReleaseMismatch } from '../../api/client/releases.ts';
import { type ResponseHead, withRetryAfter } from '../../api/client/retry-after.ts';
import { type ErrorCode, errorTable, publicCode, StrataError } from '../../base/errors.ts';
import { withTimeLimit } from '../../base/time-limit.ts';
import { PlatformClock } from './clock.ts';

/**
 * The API client that the broker uses. `nowMs` is optional, because the CLI passes its own client, which does not
 * estimate the platform's time.
 */
export interface Api extends ApiClient {
  /** Returns the current time by the platform's clock. */
  nowMs?(): number;
}

/**
 * A request fails only after the platform has been unresponsive for this long, because it may have to download a
 * Postgres version.
 */
const SILENCE_MS = 60_000;

export class HttpClient extends ApiClient {
  readonly origin: string;
  readonly #key: string;
  readonly #clock = new PlatformClock();
  #release: string | undefined;

  constructor(origin: string, key: string) {
    super();
    this.origin = origin;
    this.#key = key;
  }

  nowMs(): number {
    return this.#clock.nowMs();
  }

  protected async fetchJson(request: EncodedRequest): Promise<unknown> {
    const { status, body } = await withRetryAfter(() => this.#sendOnce(request));
    return resultOf(this.origin, status, body, compareReleases(manifest.version, this.#release, this.origin));
  }

  async #sendOnce({ method, path, body }: EncodedRequest): Promise<ResponseHead & { readonly body: string }> {
    const origin = this.origin;
    const limit = {
      step: `the request ${method} ${path} to ${origin}`,
      limitMs: SILENCE_MS,
      outcome: 'the platform does not respond, and the operation may still complete',
      isProgressing: () =>
        send(`${origin}/health`, 'GET', this.#key, undefined, AbortSignal.timeout(SILENCE_MS))
          .then(text)
          .then(() => true),
    };
    const response = await withTimeLimit(limit, (signal) =>
      send(`${origin}${path}`, method, this.#key, body, signal).catch((error: Error) => {
        throw unreachable(origin, error);
      }),
    );
    this.#clock.observe(response.headers.date);
    this.#release = platformRelease(response.headers);
    return { status: response.statusCode!, retryAfter: response.headers['retry-after'], body: await text(response) };
  }
}

/** Returns a `catch` handler that turns errors with these codes into undefined. */
export function ignoring(...codes: readonly ErrorCode[]): (error: unknown) => undefined {
  return (error) => {
    if (error instanceof StrataError && codes.includes(error.code)) return undefined;
    throw error;
  };
}

function send(url: string, method: string, key: string, body: unknown, signal: AbortSignal): Promise<IncomingMessage> {
  const headers = { authorization: `Bearer ${key}`, ...(body !== undefined && { 'content-type': 'application/json' }) };
  return new Promise((resolve, reject) => {
    const open = url.startsWith('https:') ? httpsRequest : httpRequest;
    const request = open(url, { method, headers, signal }, resolve);
    request.on('error', (error: NodeJS.ErrnoException) => {
      // Retry on a reset connection. The server may have closed it as idle while a synchronous setup was blocking this
      // process.
      const isStale = request.reusedSocket && ['ECONNRESET', 'EPIPE'].includes(error.code ?? '');
      if (isStale) resolve(send(url, method, key, body, signal));
      else reject(error);
    });
    request.end(JSON.stringify(body));
  });
}

function resultOf(origin: string, status: number, body: string, mismatch: ReleaseMismatch | undefined): unknown {
  if (status === 204) return undefined;
  if (status === 401) {
    throw new StrataError('unauthorized', `${origin} rejected the API key: create one with "strata api-keys create"`);
  }
  const content = parseObject(body);
  if (content !== undefined && status < 300) return content;
  // Detect a URL that has the Postgres port instead of the API's port. The Postgres port also answers HTTP requests,
  // but its errors have a `severity` field.
  if (content?.message === undefined || Object.hasOwn(content, 'severity')) {
    const next = 'check the URL, which must have the port of the API (--http-port)';
    throw new StrataError('unavailable', `${origin} did not return a Strata API response (HTTP ${status}): ${next}`);
  }
  if (content.risks?.every(({ name }) => name === 'accept_mixed_moments')) {
    const next = 'to accept that, pass "acceptMixedMoments: true" to connectStrata';
    throw new StrataError('risk-not-accepted', `${describeRisks(content.risks)}\n${next}`);
  }
  const code = (Object.keys(errorTable) as ErrorCode[]).find((each) => publicCode(each) === content.code);
  throw new StrataError(code ?? 'internal', explainError(status, content.message, mismatch));
}

function parseObject(body: string): { code?: string; message?: string; risks?: readonly Risk[] } | undefined {
  try {
    return (JSON.parse(body) as object | null) ?? undefined;
  } catch {
    return undefined;
  }
}

function unreachable(origin: string, cause: NodeJS.ErrnoException): StrataError {
  const next = /CERT|SIGNATURE/.test(cause.code ?? '')
    ? "set NODE_EXTRA_CA_CERTS to a copy of the platform's tls/cert.pem, and use a host name that it covers"
    : 'check the URL, and that the platform is running';
  return new StrataError('unavailable', `could not reach ${origin} (${cause.message || cause.code}): ${next}`, {
    cause,
  });
}
