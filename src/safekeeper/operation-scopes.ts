/**
 * The token scopes that each safekeeper operation requires. A timeline token must also match the operation's timeline.
 */
import { authorize, type Claims, type Scopes, type Target, TIMELINE_READERS } from '../base/trust/scopes.ts';

const CONTROL = ['control'] as const;
const WRITERS = ['control', 'timeline-write'] as const;

/** The token scopes that permit each kind of streaming on a safekeeper connection. RPC calls are not covered here. */
export const STREAM_SCOPES = {
  propose: WRITERS,
  read: [...TIMELINE_READERS, 'pageserver', 'safekeeper'],
  /** A leading proposer reads uncommitted WAL of its term in order to copy it to another safekeeper. */
  readUncommitted: WRITERS,
  readForRebuild: ['control', 'safekeeper'],
  watch: ['control', 'pageserver'],
  /** A report of ingest and upload progress allows the safekeeper to delete WAL, so only a pageserver may send it. */
  feedback: ['pageserver'],
  /** The scopes that may use Postgres' streaming replication protocol. */
  replication: TIMELINE_READERS,
} as const satisfies Record<string, Scopes>;

export const METHOD_SCOPES = {
  status: TIMELINE_READERS,
  oldestWalLsn: TIMELINE_READERS,
  resumePoint: WRITERS,
  walStatus: CONTROL,
  offloadAgain: CONTROL,
  storeWal: CONTROL,
  list: CONTROL,
  rebuildTimeline: CONTROL,
  mendWal: CONTROL,
  createTimeline: CONTROL,
  configure: CONTROL,
  giveTimeline: CONTROL,
  deleteTimeline: CONTROL,
} as const satisfies Record<string, Scopes>;

export type SafekeeperStream = keyof typeof STREAM_SCOPES;
export type SafekeeperMethod = keyof typeof METHOD_SCOPES;

export function isMethod(name: string): name is SafekeeperMethod {
  return Object.hasOwn(METHOD_SCOPES, name);
}

/** Throws `forbidden` unless the token's claims permit this kind of streaming connection to the safekeeper. */
export function authorizeStream(claims: Claims, stream: SafekeeperStream, target?: Target): void {
  authorize(claims, STREAM_SCOPES[stream], stream, target);
}

/** Returns true if the client may send large frames, which only appends and feedback need. */
export function maySendLargeFrames({ scope }: Claims): boolean {
  return [...STREAM_SCOPES.propose, ...STREAM_SCOPES.feedback].some((each) => each === scope);
}
