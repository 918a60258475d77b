import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { test } from 'node:test';
import { exportJWK, generateKeyPair, SignJWT } from 'jose';
import { StrataError } from '../../base/errors.ts';
import { Issuer } from '../../base/trust/issuer.ts';
import { IdentityForPods } from './pod-tokens.ts';

/**
 * The test signs its own tokens, to cover invalid ones that Kubernetes would not issue. `npm run test:kubernetes` uses
 * real tokens.
 */
test("a pod can join only with an unexpired token of one of Strata's service accounts", async () => {
  const [keys, otherKeys] = await Promise.all([generateKeyPair('ES256'), generateKeyPair('ES256')]);
  const objects: Record<string, object> = {
    '/openid/v1/jwks': { keys: [await exportJWK(keys.publicKey)] },
    'pods/one': { metadata: { uid: '1' } },
    'pods/going': { metadata: { uid: '2', deletionTimestamp: '2030-01-01T00:00:00Z' } },
  };
  const get = async <T>(path: string): Promise<T> => {
    if (path in objects) return objects[path] as T;
    throw new StrataError(path === 'pods/forbidden' ? 'forbidden' : 'not-found', path);
  };
  const issuer = new Issuer({ secret: randomBytes(32) });
  const identity = new IdentityForPods(await issuer.credentials('control'), { namespace: 'db', get }, 'strata');
  const own = { sub: 'system:serviceaccount:db:strata-agent', aud: ['strata'], exp: Date.now() / 1000 + 600 };
  const of = (name: string, uid: string) => ({ 'kubernetes.io': { pod: { name, uid } } });
  const verify = async (claims: object, key = keys.privateKey) =>
    identity.verify(
      await new SignJWT({ ...own, ...of('one', '1'), ...claims }).setProtectedHeader({ alg: 'ES256' }).sign(key),
    );

  assert.deepEqual(await verify({}), { scope: 'join', role: 'agent', pod: { name: 'one', uid: '1' } });
  await assert.rejects(verify({}, otherKeys.privateKey), { code: 'unauthorized' });
  for (const claims of [{ exp: 1 }, { aud: ['api'] }, of('one', 'earlier'), of('gone', '3'), of('going', '2')]) {
    await assert.rejects(verify(claims), { code: 'unauthorized' });
  }
  for (const account of ['other:strata-agent', 'db:strata-control', 'db:default']) {
    await assert.rejects(verify({ sub: `system:serviceaccount:${account}` }), { code: 'forbidden' });
  }
  await assert.rejects(verify(of('forbidden', '4')), { code: 'unavailable' });
  assert.deepEqual(await identity.verify(await issuer.token({ scope: 'proxy' })), { scope: 'proxy' });
});
