/** Selects a platform by its data directory, its URL or the saved login, and calls its API. */
import { existsSync, readFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { join, resolve } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { installCommand } from '../../api/access/client-setup.ts';
import {
  accepting,
  ApiClient,
  type EncodedRequest,
  encodeRequest,
  type RequestArguments,
  type RequestTimeout,
} from '../../api/client/api-client.ts';
import { type AskConsent, withConsent } from '../../api/client/consent.ts';
import { firstFailure } from '../../api/client/operation-polling.ts';
import { compareReleases, explainError, platformRelease, type ReleaseMismatch } from '../../api/client/releases.ts';
import { withRetryAfter } from '../../api/client/retry-after.ts';
import { API_KEY_FILE_NAME, NODE_FILE_NAME, PLATFORM_FILE_NAME, type PlatformFile } from '../../api/control.ts';
import { notedPlatforms } from '../../api/files/running-platforms.ts';
import { type Acceptance, RiskError } from '../../api/access/risks.ts';
import type { Operation } from '../../api/v2/operations.ts';
import type { RouteName } from '../../api/v2/routes.ts';
import type { ErrorResponse } from '../../api/v2/values.ts';
import type { Health, RequestProgress } from '../../api/v2/monitoring.ts';
import { CliError } from '../../base/cli-error.ts';
import { StrataError } from '../../base/errors.ts';
import { isLocalUrl } from '../../base/net/addresses.ts';
import { isClientPackage, packageVersion } from '../../base/process/package-version.ts';
import { withTimeLimit } from '../../base/time-limit.ts';
import { findUpwards } from './find-upwards.ts';
import { type HttpRequest, type HttpResponse, openRequest, sendRequest } from './http-request.ts';
import { readLogin, type SavedLogin } from './saved-login.ts';

/** A request without `timeoutMs` fails only after the platform has not responded to progress polls for this long. */
const SILENCE_MS = 60_000;
/** Interval between "still running" notices for a request or an operation that has no progress messages. */
const NOTICE_INTERVAL_MS = 30_000;
const OPERATION_POLL_MS = 50;
const DEFAULT_DATA_DIRECTORY = '.strata';

/**
 * The environment and working directory, from which a command finds its platform and project if no option names them.
 */
export interface CliEnvironment {
  readonly environment: NodeJS.ProcessEnv;
  /** The working directory. Defaults to this process's working directory. */
  readonly directory?: string;
}

/** A platform on this machine. */
export interface RunningPlatform {
  readonly dataDirectory: string;
  readonly file: PlatformFile;
  readonly api: PlatformClient;
}

/** The platform that a command uses. For a platform or cluster that was selected by URL, only `api` is set. */
export type SelectedPlatform = Pick<RunningPlatform, 'api'> & Partial<RunningPlatform>;

/** Selects the platform from `remoteApi`, else from `findDataDirectory`. */
export function selectPlatform(dataDir: string | undefined, surroundings: CliEnvironment): SelectedPlatform {
  const api = remoteApi(dataDir, surroundings);
  return api === undefined ? findPlatform(findDataDirectory(dataDir, surroundings)) : { api };
}

/** Returns a client for STRATA_API_URL or for the saved login, or undefined if a data directory is to be used. */
export function remoteApi(dataDir: string | undefined, surroundings: CliEnvironment): PlatformClient | undefined {
  if (dataDir !== undefined) return undefined;
  const { environment } = surroundings;
  return environment['STRATA_API_URL'] || !settingBeforeLogin(surroundings) ? apiByUrl(environment) : undefined;
}

/** Names the variable or directory that selects a platform, if any. It takes precedence over the saved login. */
export function settingBeforeLogin({ directory = process.cwd(), environment }: CliEnvironment): string | undefined {
  const variable = ['STRATA_API_URL', 'STRATA_DATA_DIR'].find((name) => environment[name]);
  return variable ?? findUpwards(directory, DEFAULT_DATA_DIRECTORY);
}

/**
 * Returns a client for STRATA_API_URL, else for the saved login, or undefined if there is neither. STRATA_API_KEY
 * replaces the login's key, so that a script that was given a limited key does not get a person's rights.
 */
export function apiByUrl(environment: NodeJS.ProcessEnv): PlatformClient | undefined {
  const saved = readLogin(environment);
  const text = environment['STRATA_API_URL'] || saved?.url;
  if (text === undefined) return undefined;
  const url = URL.parse(text);
  if (url === null || !['http:', 'https:'].includes(url.protocol) || !/^\/(api\/v2\/?)?$/.test(url.pathname)) {
    throw new CliError('STRATA_API_URL must have the form https://HOST:PORT', 2);
  }
  if (url.protocol === 'http:' && !isLocalUrl(url)) {
    const host = url.hostname.replace(/^\[|\]$/g, '');
    throw new CliError(`STRATA_API_URL would send the API key to ${host} unencrypted: use https://`, 2);
  }
  const login = saved?.url === url.origin ? saved : undefined;
  const key = environment['STRATA_API_KEY']?.trim();
  if (key) return new PlatformClient(url.origin, key, undefined, { ca: login?.ca, isLogin: false });
  if (login !== undefined) return loginApi(login);
  throw new CliError('STRATA_API_URL is set, but STRATA_API_KEY is not: set it to an API key', 2);
}

export function loginApi({ url, key, ca }: SavedLogin): PlatformClient {
  return new PlatformClient(url, key, undefined, { ca, isLogin: true });
}

export function isLocal(platform: SelectedPlatform): platform is RunningPlatform {
  return platform.dataDirectory !== undefined && platform.file !== undefined;
}

/** Returns the data directory in which to start a platform: `--data-dir`, else STRATA_DATA_DIR, else `.strata`. */
export function chooseDataDirectory(option: string | undefined, environment: NodeJS.ProcessEnv): string {
  if (option === '') throw new CliError('--data-dir must not be an empty string', 2);
  return option ?? (environment['STRATA_DATA_DIR'] || DEFAULT_DATA_DIRECTORY);
}

/**
 * Finds an existing platform's data directory: `--data-dir`, else STRATA_DATA_DIR, else `.strata` in the working
 * directory or an ancestor, else the directory of the user's only running platform.
 */
export function findDataDirectory(
  option: string | undefined,
  { directory = process.cwd(), environment }: CliEnvironment,
): string {
  if (option !== undefined || environment['STRATA_DATA_DIR']) return chooseDataDirectory(option, environment);
  const near = findUpwards(directory, DEFAULT_DATA_DIRECTORY);
  if (near !== undefined) return near;
  const running = runningPlatforms(environment);
  if (running.length > 1) {
    throw new CliError(
      `several platforms are running; select one with --data-dir or STRATA_DATA_DIR: ${running.join(', ')}`,
      2,
    );
  }
  if (running.length === 0 && isClientPackage()) {
    const next = 'run "strata login" with your invitation link, or set STRATA_API_URL and STRATA_API_KEY';
    throw new CliError(`you are not logged in: ${next}`, 1, { code: 'NOT_RUNNING' });
  }
  return running[0] ?? join(directory, DEFAULT_DATA_DIRECTORY);
}

export function runningPlatforms(environment: NodeJS.ProcessEnv): readonly string[] {
  return notedPlatforms(environment).filter((dataDirectory) => {
    const file = readPlatformFile(join(dataDirectory, PLATFORM_FILE_NAME));
    return file !== undefined && isAlive(file.pid);
  });
}

/**
 * Returns the platform running in `directory`. Throws an error with a hint if it is not a data directory, or if the
 * platform is stopped.
 */
export function findPlatform(directory: string): RunningPlatform {
  const dataDirectory = resolve(directory);
  if (!existsSync(dataDirectory)) {
    throw new CliError(
      `there is no data directory ${dataDirectory}: ` +
        'start the platform with "strata start", or specify another directory with --data-dir or STRATA_DATA_DIR',
      1,
      { code: 'NOT_RUNNING' },
    );
  }
  refuseClusterRole(dataDirectory, 'set STRATA_API_URL and STRATA_API_KEY instead of a data directory');
  const key = readText(join(dataDirectory, API_KEY_FILE_NAME))?.trim();
  if (key === undefined || key === '') {
    throw new CliError(
      `${dataDirectory} is not the data directory of a platform (it has no ${API_KEY_FILE_NAME}): ` +
        'specify the correct directory with --data-dir or STRATA_DATA_DIR',
      1,
      { code: 'NOT_RUNNING' },
    );
  }
  const file = readPlatformFile(join(dataDirectory, PLATFORM_FILE_NAME));
  if (file === undefined || !isAlive(file.pid)) throw notRunning(dataDirectory);
  const origin = `http://${file.host.includes(':') ? `[${file.host}]` : file.host}:${file.httpPort}`;
  return { dataDirectory, file, api: new PlatformClient(origin, key, dataDirectory) };
}

export function refuseClusterRole(dataDirectory: string, nextStep: string): void {
  if (!existsSync(join(dataDirectory, NODE_FILE_NAME))) return;
  throw new CliError(`${dataDirectory} belongs to a role of a cluster: ${nextStep}`, 2);
}

export class PlatformClient extends ApiClient<RequestTimeout> {
  readonly origin: string;
  /** True if the key is the one that `strata login` stored. */
  readonly isLogin: boolean;
  /** Receives the progress of slow requests. */
  onProgress: (text: string) => void = () => {};
  /** Receives each warning about restricted rows, which any response can have. */
  onWarning: (text: string) => void = () => {};
  /** The risks that every request accepts. */
  acceptance: Acceptance = {};
  /** Decides on the other risks of a request. */
  onRisks: AskConsent = (risks) => Promise.reject(new RiskError(risks));
  /** Receives advice for each response of a platform whose release is older than this program's. */
  onOlderPlatform: (advice: string) => void = () => {};
  /** The release that the platform named in its last response. */
  release: string | undefined;
  readonly #key: string;
  /** The platform's data directory, or undefined if the platform was selected by URL. */
  readonly #dataDirectory: string | undefined;
  readonly #tls: HttpRequest['tls'];

  constructor(
    origin: string,
    key: string,
    dataDirectory: string | undefined,
    remote?: { readonly ca: string | undefined; readonly isLogin: boolean },
  ) {
    super();
    this.isLogin = remote?.isLogin ?? false;
    this.#tls = { ca: remote?.ca };
    this.origin = origin;
    this.#key = key;
    this.#dataDirectory = dataDirectory;
  }

  get mismatch(): ReleaseMismatch | undefined {
    return compareReleases(packageVersion(), this.release, this.origin);
  }

  /** The shell command that installs the client of this platform. */
  get installCommand(): string {
    return installCommand(this.origin, this.#tls?.ca);
  }

  /** The certificates that the login trusts, if those of the system do not apply. */
  get ca(): string | undefined {
    return this.#tls?.ca;
  }

  async bytes<Name extends RouteName>(name: Name, ...[input]: RequestArguments<Name, RequestTimeout>): Promise<Buffer> {
    const answer = await this.#send(encodeRequest(name, input), input?.timeoutMs);
    if (answer.status !== 200 || answer.bytes === undefined) throw this.#refusal(answer);
    return answer.bytes;
  }

  /** Streams a text response in batches of whole lines, without the last newline. It has no time limit. */
  async *lines<Name extends RouteName>(name: Name, ...[input]: RequestArguments<Name>): AsyncGenerator<string> {
    const answer = await this.#withConsent(encodeRequest(name, input), (request) => this.#openText(request));
    let rest = '';
    try {
      for await (const piece of answer as AsyncIterable<string>) {
        // Search only the piece, because a line with a wide row can have a thousand of them.
        const end = piece.lastIndexOf('\n');
        if (end >= 0) yield rest + piece.slice(0, end);
        rest = end < 0 ? rest + piece : piece.slice(end + 1);
      }
    } catch (error) {
      throw new CliError('the response from the platform ended prematurely: run "strata logs" for details', 1, {
        cause: error,
      });
    }
    if (rest !== '') yield rest;
  }

  /** Polls until the operations have finished, and rejects if one fails. */
  async waitFor(operations: readonly Operation[]): Promise<void> {
    let shownMs = performance.now();
    const failed = await firstFailure(this, operations, ({ id, status }) => {
      if (performance.now() - shownMs >= NOTICE_INTERVAL_MS) {
        this.onProgress(`operation ${id} is still ${status}`);
        shownMs = performance.now();
      }
      return sleep(OPERATION_POLL_MS);
    });
    if (failed !== undefined) throw new CliError(failed.error ?? `operation ${failed.id} failed`);
  }

  async health(): Promise<Health> {
    const answer = await this.#send({ method: 'GET', path: '/health' });
    const body = parsed<{ status?: Health }>(answer.text);
    if (body?.status === undefined) throw this.#notOurs(answer);
    return body.status;
  }

  protected fetchJson(request: EncodedRequest, options?: RequestTimeout): Promise<unknown> {
    return this.#withConsent(request, (each) => this.#fetchJsonOnce(each, options));
  }

  #withConsent<Result>(request: EncodedRequest, send: (request: EncodedRequest) => Promise<Result>): Promise<Result> {
    return withConsent(accepting(request, this.acceptance), send, this.onRisks);
  }

  async #openText({ method, path, body }: EncodedRequest): Promise<IncomingMessage> {
    const headers = { authorization: `Bearer ${this.#key}`, 'content-type': 'application/json' };
    const request = { method, body: JSON.stringify(body), tls: this.#tls };
    const signal = new AbortController().signal;
    const url = `${this.origin}${path}`;
    const { answer, ...head } = await withRetryAfter(async () => {
      const answer = await openRequest(url, { ...request, headers, signal }).catch((error: unknown) => {
        throw this.#unreachable(error);
      });
      const status = answer.statusCode ?? 0;
      const { 'content-type': contentType, 'retry-after': retryAfter } = answer.headers;
      answer.setEncoding('utf8');
      this.release = platformRelease(answer.headers);
      return { answer, status, contentType, retryAfter, text: status >= 300 ? await text(answer) : '' };
    });
    if (head.status >= 300) throw this.#refusal(head);
    return answer;
  }

  async #fetchJsonOnce(request: EncodedRequest, options?: RequestTimeout): Promise<unknown> {
    const answer = await this.#send(request, options?.timeoutMs);
    const { status } = answer;
    if (status === 204) throw new CliError('the requested object has already been deleted', 1, { code: 'NOT_FOUND' });
    const content = parsed<{ restriction_warnings?: string[]; source_warnings?: string[] } | null>(answer.text);
    for (const warning of content?.restriction_warnings ?? []) this.onWarning(warning);
    for (const warning of content?.source_warnings ?? []) this.onWarning(warning);
    if (status >= 300 || typeof content !== 'object' || content === null) throw this.#refusal(answer);
    const { mismatch } = this;
    if (mismatch?.older === 'platform') this.onOlderPlatform(mismatch.advice);
    return content;
  }

  #refusal(answer: HttpResponse): CliError {
    const { status } = answer;
    const content = parsed<Partial<ErrorResponse>>(answer.text);
    if (typeof content !== 'object' || content === null || status < 300) return this.#notOurs(answer);
    const { message, code = 'FAILED' } = content;
    if (status === 401 && this.isLogin) {
      const next = `run "strata login ${this.origin}" again, or "strata logout"`;
      return new CliError(`your login has expired or was revoked: ${next}`, 1, { code: 'UNAUTHORIZED' });
    }
    if (status === 401 && this.#dataDirectory === undefined) {
      return new CliError(`${this.origin} rejected the key in STRATA_API_KEY`, 1, { code: 'UNAUTHORIZED' });
    }
    if (status === 401) {
      const advice = 'is another platform listening on its port?';
      return new CliError(
        `the platform at ${this.origin} rejected the API key in ${this.#dataDirectory}: ${advice}`,
        1,
        { code: 'UNAUTHORIZED' },
      );
    }
    const problem = message ?? `${this.origin} returned HTTP ${status} without an error message`;
    return new CliError(explainError(status, problem, this.mismatch), 1, { code, answer: content });
  }

  #unreachable(cause: unknown): CliError {
    if (this.#dataDirectory !== undefined) return notRunning(this.#dataDirectory, cause);
    const { message, code = '' } = cause as NodeJS.ErrnoException;
    let next = 'check STRATA_API_URL, and that the control plane is running';
    if (this.isLogin) next = 'check that the platform is running, or run "strata logout" and log in again';
    else if (code === 'ERR_TLS_CERT_ALTNAME_INVALID') next = 'set STRATA_API_URL to a name that the certificate covers';
    else if (/CERT|SIGNATURE/.test(code)) {
      next =
        "set NODE_EXTRA_CA_CERTS to a copy of tls/cert.pem from the control plane's data directory, " +
        'or to the authority of your own certificate';
    }
    return new CliError(`could not reach ${this.origin} (${message || code}): ${next}`, 1, {
      cause,
      code: 'NOT_RUNNING',
    });
  }

  #notOurs({ status, contentType = 'without a content type' }: HttpResponse): CliError {
    const what = `${status}, ${contentType}`;
    const next = [413, 502, 504].includes(status)
      ? 'if a reverse proxy is in front of it, check that the platform runs, and the limits of the proxy'
      : 'is another program listening on its port?';
    return new CliError(`${this.origin} did not return a Strata response (${what}): ${next}`);
  }

  async #send(request: EncodedRequest, timeoutMs?: number): Promise<HttpResponse> {
    const answer = await withRetryAfter(() => this.#sendOnce(request, timeoutMs));
    this.release = answer.release;
    return answer;
  }

  async #sendOnce({ method, path, body }: EncodedRequest, timeoutMs?: number): Promise<HttpResponse> {
    const id = crypto.randomUUID();
    const headers = {
      authorization: `Bearer ${this.#key}`,
      'x-request-id': id,
      ...(body === undefined ? {} : { 'content-type': 'application/json' }),
    };
    const content = body === undefined ? {} : { body: JSON.stringify(body) };
    const name = `${method} ${path.replace(/\?.*/, '')}`;
    const ended = new AbortController();
    const next = method === 'GET' ? 'nothing was changed' : 'the operation may still complete';
    const limit = {
      step: `the request ${name} to ${this.origin}`,
      limitMs: timeoutMs ?? SILENCE_MS,
      outcome: `the platform does not respond, and ${next}; check "strata status" before you try again`,
      ...(timeoutMs === undefined ? { isProgressing: this.#follow(id, name, ended.signal) } : {}),
    };
    try {
      return await withTimeLimit(limit, (signal) =>
        sendRequest(`${this.origin}${path}`, { method, headers, signal, tls: this.#tls, ...content }),
      );
    } catch (error) {
      if (error instanceof StrataError) throw new CliError(error.message, 1, { cause: error, code: 'TIMEOUT' });
      throw this.#unreachable(error);
    } finally {
      ended.abort();
    }
  }

  /**
   * Returns a function that polls the progress of a slow API request, and so checks that the platform is alive. Even a
   * 404 response counts as alive, because it only means that there is no progress message.
   */
  #follow(id: string, name: string, signal: AbortSignal): () => Promise<boolean> {
    const startedMs = performance.now();
    let shownMs = startedMs;
    let shown: string | undefined;
    return async () => {
      const { method, path } = encodeRequest('GET /requests/:request/progress', { request: id });
      const headers = { authorization: `Bearer ${this.#key}` };
      const answer = await sendRequest(`${this.origin}${path}`, { method, headers, signal, tls: this.#tls });
      const progress = parsed<RequestProgress>(answer.text)?.progress ?? shown;
      const nowMs = performance.now();
      if (progress === shown && nowMs - shownMs < NOTICE_INTERVAL_MS) return true;
      const seconds = Math.round((nowMs - startedMs) / 1000);
      this.onProgress(progress === shown ? `the platform is still working on ${name} (${seconds} s)` : progress!);
      [shown, shownMs] = [progress, nowMs];
      return true;
    };
  }
}

/** Returns undefined if `text` is not valid JSON. */
function parsed<T>(text: string): T | null | undefined {
  try {
    return JSON.parse(text) as T;
  } catch {
    return undefined;
  }
}

function notRunning(dataDirectory: string, cause?: unknown): CliError {
  const start = `start it with "strata start --data-dir ${dataDirectory}"`;
  return new CliError(`the platform in ${dataDirectory} is not running: ${start}`, 1, { cause, code: 'NOT_RUNNING' });
}

function readText(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === 'ENOENT' || code === 'ENOTDIR') return undefined;
    throw new CliError(`could not read ${path} (${code ?? 'unknown error'})`, 1, { cause: error });
  }
}

export function readPlatformFile(path: string): PlatformFile | undefined {
  const text = readText(path);
  if (text === undefined) return undefined;
  try {
    return JSON.parse(text) as PlatformFile;
  } catch (error) {
    throw new CliError(`${path} is not valid JSON: restart the platform to recreate the file`, 1, { cause: error });
  }
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0);
    return true;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EPERM';
  }
}
