/** The router's requests to compute/shim/sessions/shard-snapshot.c, which describes them. */
import { encodeForShim, REPORT } from '../../pool/session/channel.ts';
import type { Link } from '../link.ts';
import { type OwnStatement, ownStatement } from '../own-statements.ts';

const ACTIONS = { hold: 1, use: 2, check: 3, pause: 4, release: 5 } as const;
type Action = keyof typeof ACTIONS;

export function withAction(action: Action, statement = ownStatement('SELECT')): OwnStatement {
  return { ...statement, shimMessage: encode(action) };
}

/** Makes the shards drop the snapshot that they hold, and resume their commits. They send no response. */
export function release(links: readonly Link[]): void {
  for (const { server } of links) {
    server?.sendData(encode('release'));
    server?.flush();
  }
}

function encode(action: Action): Buffer {
  return encodeForShim(REPORT.snapshot, Buffer.of(ACTIONS[action]));
}
