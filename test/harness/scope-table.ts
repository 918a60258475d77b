/** Tries every token scope on every operation of a server, and compares the outcome with a table. */
import assert from 'node:assert/strict';
import { toStrataError } from '../../src/base/errors.ts';
import type { Issuer } from '../../src/base/trust/issuer.ts';
import type { TokenHolder } from '../../src/base/trust/credentials.ts';
import type { Claims, Scope } from '../../src/base/trust/scopes.ts';

/**
 * The test issues tokens that are limited to this timeline, tenant and project. The operations under test must address
 * these same IDs.
 */
export const TARGET = { timelineId: '1'.repeat(32), tenantId: '2'.repeat(32), projectId: 'own-project' };

const { timelineId, projectId } = TARGET;
const OWN: Readonly<Record<Scope, Claims>> = {
  control: { scope: 'control' },
  proxy: { scope: 'proxy' },
  agent: { scope: 'agent' },
  pageserver: { scope: 'pageserver' },
  safekeeper: { scope: 'safekeeper' },
  join: { scope: 'join', role: 'control' },
  door: { scope: 'door', node: 'agent-1' },
  'timeline-read': { scope: 'timeline-read', timelineId },
  'timeline-write': { scope: 'timeline-write', timelineId },
  'project-admin': { scope: 'project-admin', projectId },
};
const FOREIGN: readonly Claims[] = [
  { scope: 'timeline-read', timelineId: '3'.repeat(32) },
  { scope: 'timeline-write', timelineId: '3'.repeat(32) },
  { scope: 'project-admin', projectId: 'other-project' },
];

export interface ScopeTable {
  readonly issuer: Issuer;
  /**
   * The names of all operations that the server under test offers. The list must come from the server's code, so that
   * the test fails if a new operation has no entry in `expected`.
   */
  readonly operations: readonly string[];
  readonly expected: Readonly<Record<string, readonly Scope[]>>;
  /**
   * Runs an operation with a token, and rejects with `forbidden` if the token's scope is refused. With an accepted
   * scope, the operation may still fail for its input.
   */
  readonly attempt: (operation: string, token: TokenHolder) => Promise<unknown>;
}

export async function assertScopes({ issuer, operations, expected, attempt }: ScopeTable): Promise<void> {
  const accepted: Record<string, string[]> = Object.fromEntries(operations.map((operation) => [operation, []]));
  for (const claims of [...Object.values(OWN), ...FOREIGN]) {
    const token = { token: await issuer.token(claims), roots: issuer.trust.roots };
    for (const operation of operations) {
      const error = await attempt(operation, token).then(() => undefined, toStrataError);
      assert(
        !['unauthorized', 'unavailable', 'timeout'].includes(error?.code ?? ''),
        `${operation}: ${error?.message}`,
      );
      if (error?.code === 'forbidden') continue;
      accepted[operation]!.push(FOREIGN.includes(claims) ? `${claims.scope} for another target` : claims.scope);
    }
  }
  const sorted = (table: Readonly<Record<string, readonly string[]>>): object =>
    Object.fromEntries(Object.entries(table).map(([operation, scopes]) => [operation, scopes.toSorted()]));
  assert.deepEqual(sorted(accepted), sorted(expected));
}
