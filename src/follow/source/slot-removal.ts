/**
 * Removes a slot that no follow reads any more, and proves that it is gone. An address can lead to another server than
 * the one that had the slot, so finding no slot there proves nothing by itself.
 */
import type { Client } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import { StrataError } from '../../base/errors.ts';
import { within } from '../../base/time-limit.ts';
import { withSource } from './connect.ts';
import {
  dropSlots,
  eachHost,
  identifyServer,
  isOtherServer,
  type ListedSlot,
  listSlots,
  type ServerIdentity,
} from './source-objects.ts';

export interface SlotPlace {
  readonly name: string;
  readonly source: SourceConnection;
  /** The server on which the slot was last seen. */
  readonly holder: ServerIdentity | undefined;
}

export interface Removal extends SlotPlace {
  /** Following has stopped, the user has replaced the address, or the same address has led to another server. */
  readonly cause: 'stop' | 'move' | 'failover';
  /** The server from which a follow still reads a slot of this name. Nothing is dropped there. */
  readonly current: ServerIdentity | undefined;
  /** A session that was opened earlier. It still works after a change of the password. */
  readonly session: Client | undefined;
  /** Throws if the slot must stay on the server of `client`. */
  readonly check?: ((client: Client) => Promise<void>) | undefined;
}

const SESSION_TIMEOUT_MS = 6_000;

/** Throws, with the reason, if a server may still have the slot. */
export async function removeSlot({ name, source, holder, cause, current, session, check }: Removal): Promise<void> {
  const drop = async (client: Client) => {
    const server = await identifyServer(client);
    const isCurrent = server.instance === current?.instance;
    if (!isCurrent) await check?.(client);
    const types = isCurrent ? [] : await dropSlots(client, name);
    // A physical slot is never copied to a standby, so it identifies its server.
    const isProven = cause === 'stop' ? types.includes('physical') : cause === 'move' && !isCurrent;
    const canCompare = holder !== undefined || cause === 'stop';
    return { server, isHolder: isProven || (canCompare && isHolder(holder, server)) };
  };
  const hosts = eachHost(source);
  const first = session && (await within(SESSION_TIMEOUT_MS, drop(session)).catch(() => undefined));
  if (first?.isHolder && hosts.length === 1) return;
  const visits = await onEach(hosts, drop);
  if (first?.isHolder || visits.some((each) => each.isHolder)) return;
  assertWholeCluster(visits.map(({ server }) => server));
}

/** Lists Strata's slots without changing them. Throws if the server that had the slot was not reached. */
export async function inspectSlots({ name, source, holder }: SlotPlace): Promise<ListedSlot[]> {
  const visits = await onEach(eachHost(source), async (client) => ({
    server: await identifyServer(client),
    slots: await listSlots(client),
  }));
  const [servers, slots] = [visits.map(({ server }) => server), visits.flatMap((each) => each.slots)];
  if (!slots.some((slot) => slot.name === name) && !servers.some((server) => isHolder(holder, server))) {
    assertWholeCluster(servers);
  }
  return slots;
}

/** A timeline has only one primary. Standbys can be told apart only until they restart. */
function isHolder(holder: ServerIdentity | undefined, server: ServerIdentity): boolean {
  if (server.isStandby) return server.instance === holder?.instance;
  return holder === undefined || !isOtherServer(holder, server);
}

/** A connection string that names a primary and other servers is taken to name every server that can have the slot. */
function assertWholeCluster(servers: readonly ServerIdentity[]): void {
  if (servers.every(({ isStandby }) => isStandby)) {
    throw new StrataError('unavailable', 'the address leads to a standby, and another server may have the slot');
  }
  if (new Set(servers.map(({ instance }) => instance)).size > 1) return;
  throw new StrataError('unavailable', 'the address no longer leads to the server that had the slot');
}

async function onEach<T>(hosts: readonly SourceConnection[], use: (client: Client) => Promise<T>): Promise<T[]> {
  const visits = hosts.map((each) => withSource(each, use));
  await Promise.allSettled(visits);
  return Promise.all(visits);
}
