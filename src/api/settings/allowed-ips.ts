/**
 * A project's `allowed_ips`: the client addresses that may connect. Each entry is an IPv4 or IPv6 address, a network
 * (`203.0.113.0/24`) or a range (`203.0.113.5-203.0.113.9`). An empty list allows every address. With
 * `protected_branches_only`, the list applies only to protected branches.
 */
import { hash } from 'node:crypto';
import { BlockList, isIP } from 'node:net';
import { LRUCache } from 'lru-cache';
import { StrataError } from '../../base/errors.ts';

export interface AllowedIps {
  readonly ips?: readonly string[];
  readonly protected_branches_only?: boolean;
}

/** Stands for the address of a client that a reverse proxy hides (trusted-proxies.ts). No list contains it. */
export const UNKNOWN_ADDRESS = 'unknown';

const CACHED_LISTS_MAX = 32;
const lists = new LRUCache<string, BlockList>({ max: CACHED_LISTS_MAX });

/** Validates an `allowed_ips` value. Throws `bad-request`, quoting the malformed value or entry. */
export function assertAllowedIps(value: unknown): void {
  if (value === undefined || value === null) return;
  const { ips = [], protected_branches_only: isForProtected = false } = value as AllowedIps;
  if (typeof value !== 'object' || Array.isArray(value) || !Array.isArray(ips) || typeof isForProtected !== 'boolean') {
    throw new StrataError(
      'bad-request',
      'allowed_ips must be an object such as {"ips": ["203.0.113.5"], "protected_branches_only": false}, ' +
        `not ${JSON.stringify(value)}`,
    );
  }
  for (const text of ips as unknown[]) {
    if (typeof text === 'string' && isListEntry(text)) continue;
    throw new StrataError(
      'bad-request',
      `allowed_ips: ${JSON.stringify(text)} is not an address (203.0.113.5), network (203.0.113.0/24) or range ` +
        '(203.0.113.5-203.0.113.9)',
    );
  }
}

/** Returns true if `text` is an address, a network or a range. */
export function isListEntry(text: string): boolean {
  return add(new BlockList(), text);
}

/** The settings that determine which addresses may connect to a branch. */
export interface BranchAccess {
  readonly projectId: string;
  readonly allowedIps: AllowedIps | null | undefined;
  readonly isProtected: boolean;
}

/** Throws `forbidden` unless the allowlist permits connections from `address`. */
export function assertAllowedAddress({ projectId, allowedIps, isProtected }: BranchAccess, address: string): void {
  if (isAllowed(allowedIps, address, isProtected)) return;
  if (address === UNKNOWN_ADDRESS) {
    throw new StrataError(
      'forbidden',
      `project ${projectId} has allowed_ips, and a reverse proxy hides the client's address: ` +
        'name the proxy in --trusted-proxies, and make it send X-Forwarded-For to the API port',
    );
  }
  throw new StrataError('forbidden', `${address} is not among the allowed_ips of project ${projectId}`);
}

/** Whether the allowlist permits connections from `address`. */
export function isAllowed(allowed: AllowedIps | null | undefined, address: string, isProtected: boolean): boolean {
  const { ips = [], protected_branches_only: isForProtected = false } = allowed ?? {};
  if (ips.length === 0 || (isForProtected && !isProtected)) return true;
  return listOf(ips).check(address, familyOf(address));
}

/**
 * Returns a cached `BlockList`. Every connection is checked, and building a list of thousands of networks takes tens of
 * milliseconds.
 */
function listOf(ips: readonly string[]): BlockList {
  const key = hash('sha256', JSON.stringify(ips));
  let list = lists.get(key);
  if (list !== undefined) return list;
  list = new BlockList();
  // Skip malformed entries, so that they match no address. They may have been stored before the allowlist was
  // validated.
  for (const text of ips) add(list, text);
  lists.set(key, list);
  return list;
}

/** Adds an entry to `list`. Returns false if `text` is not a valid address, network or range. */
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
    return false; // BlockList has thrown because the entry is invalid, such as a range whose end precedes its start.
  }
}

function familyOf(address: string): 'ipv4' | 'ipv6' {
  return isIP(address) === 6 ? 'ipv6' : 'ipv4';
}
