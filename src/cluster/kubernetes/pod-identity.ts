/**
 * A pod joins the cluster with its service account token, which Kubernetes signs. The account determines the role, and
 * the token names the pod. The token's audience is `strata`, so it grants no access to the Kubernetes API.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { StrataError } from '../../base/errors.ts';

export const AUDIENCE = 'strata';
/**
 * File name of the cluster's root certificate, in the control plane's ConfigMap and in the `--pod-identity` directory.
 */
export const CLUSTER_CA_NAME = 'cluster-ca.crt';

/** Reads the pod's token and root certificate. Do not cache the result, because the kubelet rotates the token. */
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
