/**
 * Token scopes, which define what a token permits. Each operation lists the scopes that it accepts, and no scope
 * implies another.
 */
import { StrataError } from '../errors.ts';

export const ROLES = ['control', 'proxy', 'agent', 'pageserver', 'safekeeper'] as const;
export type Role = (typeof ROLES)[number];

export type Claims =
  /**
   * The token of a process that runs a service role, such as a pageserver. `node` distinguishes processes with the same
   * role.
   */
  | { readonly scope: Role; readonly node?: string }
  /**
   * The token with which a new node joins a cluster. It permits requesting the credentials of `role` from the control
   * plane. `pod` is present only if Kubernetes issued the token.
   */
  | { readonly scope: 'join'; readonly role: Role; readonly pod?: { readonly name: string; readonly uid: string } }
  /**
   * The token that a proxy presents to the gateway of the agent named `node`. Only that agent accepts it. The proxy
   * does not send its own token, because the agent could then use it to pose as a proxy.
   */
  | { readonly scope: 'door'; readonly node: string }
  | { readonly scope: 'timeline-read' | 'timeline-write'; readonly timelineId: string }
  | { readonly scope: 'project-admin'; readonly projectId: string };

export type Scope = Claims['scope'];
export type Scopes = readonly [Scope, ...Scope[]];

/** The scopes that may read a timeline's pages and committed WAL. */
export const TIMELINE_READERS = ['control', 'timeline-read', 'timeline-write'] as const;

/**
 * The ID of the timeline or project that an operation acts on. The values come straight from the caller's request, and
 * are not validated.
 */
export interface Target {
  readonly timelineId?: unknown;
  readonly projectId?: unknown;
}

/**
 * Throws `forbidden` unless the token has one of `scopes`. If the token is limited to one timeline or project, `target`
 * must name that timeline or project. Such a token is therefore rejected if there is no `target`.
 */
export function authorize(claims: Claims, scopes: Scopes, operation: string, target?: Target | null): void {
  if (!scopes.includes(claims.scope)) {
    const needed = scopes.join(' or ');
    throw new StrataError('forbidden', `${operation} needs scope ${needed}, but this token has scope ${claims.scope}`);
  }
  if ('timelineId' in claims && claims.timelineId !== target?.timelineId) {
    throw new StrataError('forbidden', `this token is not for timeline ${String(target?.timelineId)}`);
  }
  if ('projectId' in claims && claims.projectId !== target?.projectId) {
    throw new StrataError('forbidden', `this token is not for project ${String(target?.projectId)}`);
  }
}

export function isRole(value: unknown): value is Role {
  return ROLES.some((role) => role === value);
}

/**
 * Extracts the claims from a token's payload. Returns undefined if the scope is unknown, or if a field that the scope
 * requires is missing.
 */
export function claimsOf(payload: Readonly<Record<string, unknown>>): Claims | undefined {
  const { scope, node, role, timelineId, projectId } = payload;
  if (isRole(scope)) return typeof node === 'string' ? { scope, node } : { scope };
  if (scope === 'join' && isRole(role)) return { scope, role };
  if (scope === 'door' && typeof node === 'string') return { scope, node };
  if (scope === 'project-admin' && typeof projectId === 'string') return { scope, projectId };
  if ((scope === 'timeline-read' || scope === 'timeline-write') && typeof timelineId === 'string') {
    return { scope, timelineId };
  }
  return undefined;
}
