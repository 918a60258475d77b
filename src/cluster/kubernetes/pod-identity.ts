/**
 * A pod joins with its service account token, which Kubernetes signs. The account gives the role, and the token names the
 * pod. The token's audience is `strata`, so it opens nothing in Kubernetes.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { StrataError } from '../../base/errors.ts';

export const AUDIENCE = 'strata';
/** In the ConfigMap that control writes, and in the directory of `--pod-identity`. */
export const CLUSTER_CA_NAME = 'cluster-ca.crt';

/** The kubelet renews the token in place. */
export function podIdentity(directory: string): { readonly token: string; readonly roots: string } {
  const read = (name: string): string => {
    try {
      return readFileSync(join(directory, name), 'utf8').trim();
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      throw new StrataError('bad-request', `could not read ${join(directory, name)} (${code}): check --pod-identity`);
    }
  };
  return {
    roots: read(CLUSTER_CA_NAME),
    get token() {
      return read('token');
    },
  };
}
