/**
 * Client for the Kubernetes API server, authenticated as the service account of the control plane's pod. It polls
 * instead of watching, because a watch can stall silently.
 */
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import type { IncomingMessage } from 'node:http';
import { Agent, request } from 'node:https';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { type ErrorCode, StrataError } from '../../base/errors.ts';

const ACCOUNT_DIR = '/var/run/secrets/kubernetes.io/serviceaccount';
const TIMEOUT_MS = 5_000;
const SOCKETS_MAX = 16;
/** Maps HTTP statuses to error codes. Any other failure is `unavailable`. */
const CODES: Readonly<Record<number, ErrorCode>> = {
  403: 'forbidden',
  404: 'not-found',
  409: 'conflict',
  422: 'bad-request',
};

/** Kubernetes API client. A path without a leading slash, such as `pods/NAME`, is relative to the namespace. */
export class KubernetesApi {
  readonly namespace: string;
  readonly #agent: Agent;

  /** Throws `bad-request` if this process is not running in a pod. */
  constructor() {
    const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = process.env;
    if (!host) throw new StrataError('bad-request', '--kubernetes-name works only in a pod: install the Helm chart');
    this.namespace = readFileSync(join(ACCOUNT_DIR, 'namespace'), 'utf8').trim();
    const ca = readFileSync(join(ACCOUNT_DIR, 'ca.crt'));
    this.#agent = new Agent({ host, port: Number(port), ca, keepAlive: true, maxSockets: SOCKETS_MAX });
  }

  get<T>(path: string): Promise<T> {
    return this.#send('GET', path);
  }

  /** A `merge` patch replaces whole lists. A `strategic-merge` patch matches a pod's containers by name. */
  patch<T>(path: string, change: object, kind: 'merge' | 'strategic-merge' = 'merge'): Promise<T> {
    return this.#send('PATCH', path, change, `application/${kind}-patch+json`);
  }

  /** Deletes the object only if it has this UID, so a newer object with the same name is not affected. */
  async delete(path: string, uid: string): Promise<void> {
    await this.#send('DELETE', path, { preconditions: { uid } });
  }

  close(): void {
    this.#agent.destroy();
  }

  async #send<T>(method: string, path: string, body?: object, type = 'application/json'): Promise<T> {
    const group = path.startsWith('deployments/') ? '/apis/apps/v1' : '/api/v1';
    const content = body === undefined ? '' : JSON.stringify(body);
    const { host, port } = this.#agent.options;
    let status: number;
    let answer: string;
    try {
      // Read the token for each request, because the kubelet rotates it.
      const token = await readFile(join(ACCOUNT_DIR, 'token'), 'utf8');
      const sent = request({
        ...{ host, port, method, agent: this.#agent, signal: AbortSignal.timeout(TIMEOUT_MS) },
        path: path.startsWith('/') ? path : `${group}/namespaces/${this.namespace}/${path}`,
        headers: {
          authorization: `Bearer ${token}`,
          'content-type': type,
          'content-length': Buffer.byteLength(content),
        },
      });
      // Ignore the error event here. Waiting for the response or reading its body, below, rejects with the same error.
      sent.on('error', () => {});
      const [response] = (await once(sent.end(content), 'response')) as [IncomingMessage];
      [status, answer] = [response.statusCode!, await text(response)];
    } catch (error) {
      const { name, message } = error as Error;
      const reason = name === 'AbortError' ? `no answer in ${TIMEOUT_MS / 1000} s` : message;
      throw new StrataError('unavailable', `could not reach the Kubernetes API: ${reason}`, { cause: error });
    }
    if (status < 300) return JSON.parse(answer) as T;
    throw new StrataError(
      CODES[status] ?? 'unavailable',
      `Kubernetes rejected ${method} ${path}: ${messageIn(answer) ?? status}`,
    );
  }
}

function messageIn(answer: string): string | undefined {
  try {
    return (JSON.parse(answer) as { message?: string }).message;
  } catch {
    return undefined;
  }
}
