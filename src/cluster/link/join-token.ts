/**
 * What `strata cluster token` prints: `strata-join-1.` and base64url of the JSON of a JoinToken. It contains the root
 * certificate of the cluster, so a node shows the token only to that cluster's control plane.
 */
import type { NodeRole } from '../../api/cluster-options.ts';
import { StrataError } from '../../base/errors.ts';

export interface JoinToken {
  readonly cluster: string;
  readonly role: NodeRole;
  /** PEM. */
  readonly roots: string;
  /** Signed, with the scope `join`. */
  readonly token: string;
}

const PREFIX = 'strata-join-1.';

export function encodeJoinToken(token: JoinToken): string {
  return PREFIX + Buffer.from(JSON.stringify(token)).toString('base64url');
}

/** Throws `bad-request` for anything but a join token of that role. */
export function decodeJoinToken(text: string, role: NodeRole): JoinToken {
  const next = `create one with "strata cluster token ${role}"`;
  const found = parse(text.trim());
  if (found === undefined) throw new StrataError('bad-request', `the join token is incomplete or invalid: ${next}`);
  if (found.role !== role) {
    throw new StrataError('bad-request', `the join token is for the role ${found.role}, not ${role}: ${next}`);
  }
  return found;
}

function parse(text: string): JoinToken | undefined {
  if (!text.startsWith(PREFIX)) return undefined;
  try {
    const found = JSON.parse(Buffer.from(text.slice(PREFIX.length), 'base64url').toString()) as JoinToken;
    const fields = [found.cluster, found.role, found.roots, found.token];
    return fields.every((field) => typeof field === 'string') ? found : undefined;
  } catch {
    return undefined;
  }
}
