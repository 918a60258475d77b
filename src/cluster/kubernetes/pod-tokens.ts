/** Verifies the service account tokens with which pods join the cluster (pod-identity.ts). */
import { createLocalJWKSet, decodeJwt, errors, type JSONWebKeySet, type JWTPayload, jwtVerify } from 'jose';
import { NODE_ROLES } from '../../api/cluster-options.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Credentials } from '../../base/trust/credentials.ts';
import { Identity } from '../../base/trust/identity.ts';
import type { Claims } from '../../base/trust/scopes.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import type { Pod } from './objects.ts';
import { AUDIENCE } from './pod-identity.ts';

/** How long the API server's public keys are cached. This also limits the requests that invalid tokens can cause. */
const KEYS_FRESH_MS = 10_000;
const CLOCK_TOLERANCE_SECONDS = 60;

type Api = Pick<KubernetesApi, 'namespace' | 'get'>;

/**
 * Accepts a pod's service account token as a token for joining the cluster. `name` is the prefix of the service
 * accounts' names.
 */
export class IdentityForPods extends Identity {
  readonly #api: Api;
  readonly #name: string;
  #keys: { readonly set: Promise<JSONWebKeySet>; readonly atMs: number } | undefined;

  constructor(credentials: Credentials, api: Api, name: string) {
    super(credentials);
    this.#api = api;
    this.#name = name;
  }

  override verify(token: string): Promise<Claims> {
    return isForPod(token) ? this.#verifyPod(token) : super.verify(token);
  }

  async #verifyPod(token: string): Promise<Claims> {
    const payload = await this.#verifySignature(token);
    const { namespace } = this.#api;
    const role = NODE_ROLES.find((each) => payload.sub === `system:serviceaccount:${namespace}:${this.#name}-${each}`);
    const { pod } = (payload['kubernetes.io'] ?? {}) as { pod?: { name: string; uid: string } };
    if (role === undefined || pod === undefined) {
      throw new StrataError('forbidden', `${payload.sub} is not the account of a pod of ${this.#name} in ${namespace}`);
    }
    // Check that the pod still exists. A deleted pod's token stays valid until it expires, and could otherwise be used
    // to join again.
    const found = await this.#api.get<Pod>(`pods/${pod.name}`).catch((error: unknown) => {
      if (toStrataError(error).code !== 'not-found') throw retryable(error);
    });
    if (found?.metadata.uid !== pod.uid || found.metadata.deletionTimestamp !== undefined) {
      throw new StrataError('unauthorized', `the pod ${pod.name} was deleted`);
    }
    return { scope: 'join', role, pod: { name: pod.name, uid: pod.uid } };
  }

  async #verifySignature(token: string): Promise<JWTPayload> {
    if (this.#keys === undefined || performance.now() - this.#keys.atMs > KEYS_FRESH_MS) {
      this.#keys = { set: this.#api.get('/openid/v1/jwks'), atMs: performance.now() };
    }
    try {
      const options = { audience: AUDIENCE, clockTolerance: CLOCK_TOLERANCE_SECONDS, requiredClaims: ['exp'] };
      return (await jwtVerify(token, createLocalJWKSet(await this.#keys.set), options)).payload;
    } catch (error) {
      if (!(error instanceof errors.JOSEError)) throw retryable(error);
      throw new StrataError('unauthorized', `the service account token is not valid: ${error.message}`);
    }
  }
}

function isForPod(token: string): boolean {
  try {
    return [decodeJwt(token).aud].flat().includes(AUDIENCE);
  } catch {
    return false;
  }
}

function retryable(error: unknown): StrataError {
  return new StrataError('unavailable', toStrataError(error).message, { cause: error });
}
