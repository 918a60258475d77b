/** Client for the Kubernetes API server, authenticated as the service account of the control plane's pod. */
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import type { IncomingMessage } from 'node:http';
import { Agent, request } from 'node:https';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { type ErrorCode, StrataError } from '../../base/errors.ts';

export interface ApiServer {
  readonly host: string;
  readonly port: number;
  /** The directory with the service account's `token`, `namespace` and `ca.crt`. */
  readonly accountDir: string;
}

export interface WatchEvent<T> {
  readonly type: 'ADDED' | 'MODIFIED' | 'DELETED' | 'BOOKMARK';
  readonly object: T;
}

interface Status {
  readonly code?: number;
  readonly message?: string;
  readonly details?: { readonly retryAfterSeconds?: number };
}

interface Call {
  readonly method: string;
  readonly path: string;
  readonly body?: object;
  readonly type?: string;
  /**
   * A separate time limit for reading a streamed response body. If absent, the request's time limit covers the body
   * too.
   */
  readonly streamMs?: number;
  readonly signal?: AbortSignal;
}

const ACCOUNT_DIR = '/var/run/secrets/kubernetes.io/serviceaccount';
const TIMEOUT_MS = 5_000;
/** The most connections to the Kubernetes API server, including those of watches. */
const SOCKETS_MAX = 24;
const THROTTLED_TRIES = 3;
const PAUSE_MS_MAX = 60_000;
/** Maps HTTP statuses to error codes. Any other failure is `unavailable`. */
const CODES: Readonly<Record<number, ErrorCode>> = {
  403: 'forbidden',
  404: 'not-found',
  409: 'conflict',
  410: 'conflict', // A watch's resource version is too old.
  422: 'bad-request',
};

/**
 * Kubernetes API client. A path without a leading slash, such as `pods/NAME`, is relative to the namespace. After a
 * response with `Retry-After`, the client sends no request until that time has passed.
 */
export class KubernetesApi {
  readonly namespace: string;
  readonly #server: ApiServer;
  readonly #agent: Agent;
  #pausedUntilMs = 0;

  /** Throws `bad-request` if this process is not running in a pod. */
  constructor(server = serverOfPod()) {
    this.#server = server;
    this.namespace = readFileSync(join(server.accountDir, 'namespace'), 'utf8').trim();
    const ca = readFileSync(join(server.accountDir, 'ca.crt'));
    this.#agent = new Agent({ ca, keepAlive: true, maxSockets: SOCKETS_MAX });
  }

  get<T>(path: string): Promise<T> {
    return this.#send({ method: 'GET', path });
  }

  /** Like `get`, but returns undefined if the object does not exist. */
  find<T>(path: string): Promise<T | undefined> {
    return this.get<T>(path).catch((error: StrataError) => {
      if (error.code !== 'not-found') throw error;
      return undefined;
    });
  }

  /** A `merge` patch replaces whole lists. A `strategic-merge` patch matches a pod's containers by name. */
  patch<T>(path: string, body: object, kind: 'merge' | 'strategic-merge' = 'merge'): Promise<T> {
    return this.#send({ method: 'PATCH', path, body, type: `application/${kind}-patch+json` });
  }

  /**
   * Creates the object with a server-side apply, or sets the fields of `body` if it exists. A Kubernetes Role can
   * restrict this request to one object name, which it cannot do for a POST.
   */
  apply<T>(path: string, body: object): Promise<T> {
    const type = 'application/apply-patch+yaml';
    return this.#send({ method: 'PATCH', path: `${path}?fieldManager=strata&force=true`, body, type });
  }

  /** Deletes the object only if it has this UID, so a newer object with the same name is not affected. */
  async delete(path: string, uid: string): Promise<void> {
    await this.#send({ method: 'DELETE', path, body: { preconditions: { uid } } });
  }

  /**
   * Resolves once the server has accepted the watch. `path` must have a query. The events end after about `seconds`,
   * even if the server has fallen silent, or earlier if the connection breaks. An error event is thrown.
   */
  async watch<T>(path: string, seconds: number, signal: AbortSignal): Promise<AsyncIterable<WatchEvent<T>>> {
    const response = await this.#open({
      ...{ method: 'GET', streamMs: seconds * 1000, signal },
      path: `${path}&watch=true&allowWatchBookmarks=true&timeoutSeconds=${seconds}`,
    });
    // Enable TCP keepalive, to detect a lost API server long before the watch times out.
    response.socket?.setKeepAlive(true, 2_000);
    return this.#eventsIn(response, path);
  }

  close(): void {
    this.#agent.destroy();
  }

  async *#eventsIn<T>(response: IncomingMessage, path: string): AsyncGenerator<WatchEvent<T>> {
    for await (const line of linesIn(response)) {
      const event = JSON.parse(line) as WatchEvent<T> | { type: 'ERROR'; object: Status };
      if (event.type === 'ERROR') {
        this.#pause(String(event.object.details?.retryAfterSeconds));
        throw rejection(`a watch of ${path}`, event.object);
      }
      yield event;
    }
  }

  async #send<T>(call: Call): Promise<T> {
    return JSON.parse(await text(await this.#open(call)).catch(unreachable)) as T;
  }

  /**
   * Sends a request to the Kubernetes API, and resolves to the response if it is successful. A request that the server
   * throttles is retried a limited number of times.
   */
  async #open(call: Call): Promise<IncomingMessage> {
    for (let tries = 1; ; tries++) {
      await this.#awaitTurn();
      const response = await this.#request(call).catch(unreachable);
      const code = response.statusCode!;
      if (code < 300) return response;
      const isPaused = this.#pause(response.headers['retry-after']);
      const message = messageIn(await text(response).catch(unreachable));
      if (!isPaused || tries === THROTTLED_TRIES) throw rejection(`${call.method} ${call.path}`, { code, ...message });
    }
  }

  async #awaitTurn(): Promise<void> {
    for (let waitMs; (waitMs = this.#pausedUntilMs - performance.now()) > 0;) {
      if (waitMs > TIMEOUT_MS) throw new StrataError('unavailable', 'the Kubernetes API is throttling requests');
      await sleep(Math.ceil(waitMs));
    }
  }

  /**
   * Pauses all requests as a Retry-After header demands. Returns false if the header is neither a number of seconds nor
   * an HTTP date.
   */
  #pause(retryAfter = ''): boolean {
    const waitMs = /^\d+$/.test(retryAfter) ? Number(retryAfter) * 1000 : Date.parse(retryAfter) - Date.now();
    if (Number.isNaN(waitMs)) return false;
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, performance.now() + Math.min(waitMs, PAUSE_MS_MAX));
    return true;
  }

  async #request({ method, path, body, type = 'application/json', streamMs, signal }: Call): Promise<IncomingMessage> {
    const { host, port, accountDir } = this.#server;
    const group = /^(deployments|statefulsets)\b/.test(path) ? '/apis/apps/v1' : '/api/v1';
    const content = body === undefined ? '' : JSON.stringify(body);
    // Read the token for each request, because the kubelet rotates it.
    const token = await readFile(join(accountDir, 'token'), 'utf8');
    const sent = request({
      ...{ host, port, method, agent: this.#agent, signal },
      path: path.startsWith('/') ? path : `${group}/namespaces/${this.namespace}/${path}`,
      headers: { authorization: `Bearer ${token}`, 'content-type': type, 'content-length': Buffer.byteLength(content) },
    });
    const expire = (): void => void sent.destroy(new Error(`no answer in ${TIMEOUT_MS / 1000} s`));
    let timer = setTimeout(expire, TIMEOUT_MS).unref();
    sent.once('close', () => clearTimeout(timer));
    // Ignore the error event here. Waiting for the response or reading its body rejects too.
    sent.on('error', () => {});
    const [response] = (await once(sent.end(content), 'response')) as [IncomingMessage];
    if (streamMs !== undefined && response.statusCode! < 300) {
      clearTimeout(timer);
      timer = setTimeout(expire, streamMs * 1.1).unref();
    }
    return response;
  }
}

function serverOfPod(): ApiServer {
  const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = process.env;
  if (!host) throw new StrataError('bad-request', '--kubernetes-name works only in a pod: install the Helm chart');
  return { host, port: Number(port), accountDir: ACCOUNT_DIR };
}

/** Yields the complete lines of a response, until it ends or its connection breaks. */
async function* linesIn(response: IncomingMessage): AsyncGenerator<string> {
  let rest = '';
  try {
    for await (const chunk of response.setEncoding('utf8') as AsyncIterable<string>) {
      const lines = (rest + chunk).split('\n');
      rest = lines.pop()!;
      yield* lines;
    }
  } catch {
    // Ignore a broken connection. The next watch resumes after the last complete event, and reports the failure if it
    // persists.
  }
}

function unreachable(error: Error): never {
  throw new StrataError('unavailable', `could not reach the Kubernetes API: ${error.message}`, { cause: error });
}

function rejection(what: string, { code = 500, message }: Status): StrataError {
  const subject = what.replace(/\?.*/, '');
  return new StrataError(CODES[code] ?? 'unavailable', `Kubernetes rejected ${subject}: ${message ?? code}`);
}

function messageIn(answer: string): Pick<Status, 'message'> {
  try {
    const { message } = JSON.parse(answer) as Status;
    return message === undefined ? {} : { message };
  } catch {
    return {};
  }
}
