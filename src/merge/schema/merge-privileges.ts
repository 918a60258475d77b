/** Merges the privileges of one role on one object, each privilege separately. */
import type { Fact } from '@supabase/pg-delta/core';

/**
 * Three-way merges one role's privileges on an object. `base` is absent if the role had no privileges in the merge
 * base. Returns undefined if the result would depend on which side's statements ran first. That is so if one side
 * revoked all privileges, or if one side revoked a privilege to which the other added the grant option.
 */
export function mergePrivileges(base: Fact | undefined, theirs: Fact, ours: Fact): Fact | undefined {
  if ([theirs, ours].some((fact) => listOf(fact, 'privileges').length === 0)) return undefined;
  const merge = (attribute: string): string[] => {
    const [was, there, here] = [listOf(base, attribute), listOf(theirs, attribute), listOf(ours, attribute)];
    const isRevoked = (name: string): boolean => was.includes(name) && !(there.includes(name) && here.includes(name));
    return [...new Set([...here, ...there])].filter((name) => !isRevoked(name)).sort();
  };
  const [privileges, grantable] = [merge('privileges'), merge('grantable')];
  if (grantable.some((name) => !privileges.includes(name))) return undefined;
  return { ...ours, payload: { ...ours.payload, privileges, grantable } };
}

function listOf(fact: Fact | undefined, attribute: string): readonly string[] {
  return (fact?.payload[attribute] ?? []) as readonly string[];
}
