/**
 * A project's `allowed_ips`: who may connect. Each is an address, a network (`203.0.113.0/24`) or a range (`203.0.113.5-203.0.113.9`), of IPv4 or IPv6. With
 * none, everybody may; with `protected_branches_only`, everybody may to branches that are not protected.
 */
import { hash } from 'node:crypto';
import { BlockList, isIP } from 'node:net';
import { StrataError } from '../../base/errors.ts';

export interface AllowedIps {
  readonly ips?: readonly string[];
  readonly protected_branches_only?: boolean;
}

const CACHED_LISTS_MAX = 32;
const lists = new Map<string, BlockList>();

/** Throws `bad-request` that names what is none of the forms. */
export function assertAllowedIps(value: unknown): void {
  if (value === undefined || value === null) return;
  const { ips = [], protected_branches_only: isForProtected = false } = value as AllowedIps;
  if (typeof value !== 'object' || Array.isArray(value) || !Array.isArray(ips) || typeof isForProtected !== 'boolean') {
    throw new StrataError(
      'bad-request',
      `allowed_ips must be an object such as {"ips": ["203.0.113.5"], "protected_branches_only": false}, not ${JSON.stringify(value)}`,
    );
  }
  const list = new BlockList();
  for (const text of ips as unknown[]) {
    if (typeof text === 'string' && add(list, text)) continue;
    throw new StrataError(
      'bad-request',
      `allowed_ips: ${JSON.stringify(text)} is not an address (203.0.113.5), network (203.0.113.0/24) or range (203.0.113.5-203.0.113.9)`,
    );
  }
}

/** What decides who may connect to a branch. */
export interface BranchAccess {
  readonly projectId: string;
  readonly allowedIps: AllowedIps | null | undefined;
  readonly isProtected: boolean;
}

/** Throws `forbidden` unless a client of that address may connect. */
export function assertAllowedAddress({ projectId, allowedIps, isProtected }: BranchAccess, address: string): void {
  if (isAllowed(allowedIps, address, isProtected)) return;
  throw new StrataError('forbidden', `${address} is not among the allowed_ips of project ${projectId}`);
}

/** Whether a client of that address may come in. */
export function isAllowed(allowed: AllowedIps | null | undefined, address: string, isProtected: boolean): boolean {
  const { ips = [], protected_branches_only: isForProtected = false } = allowed ?? {};
  if (ips.length === 0 || (isForProtected && !isProtected)) return true;
  return listOf(ips).check(address, familyOf(address));
}

/** Every connection is checked, and building a list of thousands of networks takes tens of milliseconds. */
function listOf(ips: readonly string[]): BlockList {
  const key = hash('sha256', JSON.stringify(ips));
  let list = lists.get(key);
  if (list !== undefined) return list;
  list = new BlockList();
  for (const text of ips) add(list, text); // one that was stored before they were checked lets nobody in
  if (lists.size >= CACHED_LISTS_MAX) lists.delete(lists.keys().next().value!);
  lists.set(key, list);
  return list;
}

/** False when it is none of the forms. */
function add(list: BlockList, text: string): boolean {
  const [, first = '', sign, last = ''] = /^\s*([^\s/%-]+)\s*(?:([/-])\s*([^\s/%-]+)\s*)?$/.exec(text) ?? [];
  if (isIP(first) === 0) return false;
  try {
    if (sign === undefined) list.addAddress(first, familyOf(first));
    else if (sign === '-') list.addRange(first, last, familyOf(first));
    else if (/^\d+$/.test(last)) list.addSubnet(first, Number(last), familyOf(first));
    else return false;
    return true;
  } catch {
    return false; // for example a range that ends before it begins
  }
}

function familyOf(address: string): 'ipv4' | 'ipv6' {
  return isIP(address) === 6 ? 'ipv6' : 'ipv4';
}
