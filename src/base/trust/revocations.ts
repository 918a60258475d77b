/**
 * Revokes the tokens of the nodes that were removed from a cluster.
 *
 * Each token that a node gets names its *holder*: the node's name and the time of its enrollment. A server gets the
 * *roster* of the nodes that existed at one time. A holder that enrolled before that time, and is not on the roster,
 * was removed. So the roster does not grow with the removals, and an old roster never rejects a new node.
 */
import type { Socket } from 'node:net';
import { decodeJwt } from 'jose';
import { StrataError } from '../errors.ts';
import { isRole } from './scopes.ts';

export interface Holder {
  readonly name: string;
  readonly sinceMs: number;
}

export interface Roster {
  readonly atMs: number;
  /** The time of each node's enrollment, by name. */
  readonly nodes: Readonly<Record<string, number>>;
}

export class Revocations {
  #roster: Roster | undefined;
  /** The token with which each open connection has authenticated. */
  readonly #tokens = new Map<Socket, string>();

  /** Replaces the roster, and closes the connections of the nodes that were removed. */
  follow(roster: Roster | undefined): void {
    this.#roster = roster ?? this.#roster;
    for (const [socket, token] of this.#tokens) if (this.#removedHolderOf(token) !== undefined) socket.destroy();
  }

  /** Throws `unauthorized` if the verified token is revoked. Otherwise, `socket` is closed when it becomes revoked. */
  admit(token: string, socket?: Socket): void {
    const name = this.#removedHolderOf(token);
    if (name !== undefined) throw new StrataError('unauthorized', `the token is revoked: ${name} was removed`);
    if (socket === undefined || socket.destroyed) return;
    this.#tokens.set(socket, token);
    socket.once('close', () => this.#tokens.delete(socket));
  }

  #removedHolderOf(token: string): string | undefined {
    if (this.#roster === undefined) return undefined;
    const { atMs, nodes } = this.#roster;
    const { holder, scope, node, iat } = decodeJwt<{ holder?: Holder; scope: string; node?: string }>(token);
    if (holder !== undefined)
      return holder.sinceMs <= atMs && nodes[holder.name] !== holder.sinceMs ? holder.name : undefined;
    // A node's token without a `holder` has only the node's name. It is revoked if it predates the roster and the
    // roster lacks that node. Add a second to its issue time `iat`, which is rounded down.
    return isRole(scope) && node !== undefined && iat! + 1 <= atMs / 1000 && !(node in nodes) ? node : undefined;
  }
}
