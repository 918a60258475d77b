/**
 * The wire protocol between a safekeeper and its clients: proposers, WAL readers and the control plane. It runs over
 * TCP, with the frames of base/net/frames.ts ({u32 payload length, u8 type, payload}). Integers are little-endian. LSNs
 * and terms are u64, below 2^53.
 *
 *   type  name            direction  payload
 *      1  hello           c → s      u32 magic "STRS", version range (base/net/versions.ts), token (UTF-8, the rest)
 *      2  hello-reply     s → c      u32 node id, u8 version
 *      3  error           s → c      JSON {code, message}; the server then closes the connection
 *      4  ping            c → s      empty; allowed between any two frames after the hello
 *      5  pong            s → c      empty
 *
 *     10  greeting        c → s      JSON Greeting; makes this a proposer connection
 *     11  greeting-reply  s → c      u32 node id, u8 flags (1 the log is absent, 2 blank, 4 has a leader,
 *                                    8 the log was never here), u64 incarnation, u64 term, u32 generation,
 *                                    configuration
 *     12  vote            c → s      u64 term, u32 generation, configuration
 *     13  vote-reply      s → c      u64 term, u64 flush LSN, u64 commit LSN, u32 generation,
 *                                    u8 flags (1 granted, 2 voter), configuration, history
 *     14  elected         c → s      u64 term, u64 start LSN, history
 *     15  append          c → s      u64 term, u64 begin LSN, u64 commit LSN, WAL bytes
 *     16  append-reply    s → c      u64 term, u64 flush LSN, u64 write LSN, u64 commit LSN, u32 generation,
 *                                    u32 version of the configuration
 *     17  refusal         s → c      u64 term, message (UTF-8)
 *     18  term-notice     s → c      u64 term
 *     19  renew           c → s      u64 term, u32 generation, configuration
 *     50  lease           both       u64 term, u64 time of the request; the safekeeper grants it by sending these back.
 *                                    Since 0.20.0, a request adds its host's time, u64 ms since 1970.
 *     51  release         c → s      u64 term; that term's primary has given up its lease. 50 and 51 need version 5.
 *     52  load            c → s      JSON LoadRequest: an append whose WAL the safekeeper reads from a compute's
 *                                    pg_wal. Only over the Unix socket, and one at a time.
 *     53  load-reply      s → c      JSON LoadReply; follows the append-replies for that WAL
 *      9  create          c → s      JSON CreateRequest; only after a greeting-reply that reports an absent log.
 *                                    The response is another greeting-reply.
 *         history, configuration: see log-fields.ts
 *
 *     20  read            c → s      JSON ReadRequest; makes this a reader connection
 *     21  wal             s → c      u64 LSN of the first byte, u64 commit LSN, WAL bytes (empty if only the
 *                                    commit LSN has changed)
 *     22  hurry           c → s      u64 LSN; a reader needs the WAL before it, so send that as soon as it commits
 *
 *     30  watch           c → s      empty; makes this a watcher connection
 *     31  progress        s → c      count × {16 tenant id, 16 timeline id, u64 commit LSN, u64 flush LSN}
 *     32  feedback        both       count × {16 timeline id, u64 ingested, u64 flushed, u64 remote, u64 oldest
 *                                    LSN}; from a watching pageserver, and to each proposer for its own timeline
 *
 *     40  request         c → s      JSON {id, method, params}
 *     41  response        s → c      JSON {id, result} or {id, error: {code, message}}
 *
 * The client may send its second frame without waiting for the hello-reply. Each connection serves one purpose.
 */
import { StrataError } from '../base/errors.ts';
import { encodeFrame, FRAME_HEADER_BYTES } from '../base/net/frames.ts';
import { chooseVersion, type VersionRange, writeVersions } from '../base/net/versions.ts';
import type { AcceptorState } from '../consensus/acceptor.ts';
import type { Configuration } from '../consensus/configuration.ts';
import type { LeaseRequest } from '../consensus/lease.ts';
import type { AcceptorMessage, Append, ProposerMessage, VoteRequest } from '../consensus/messages.ts';
import { type Lsn, readLsn, writeLsn } from '../postgres/lsn.ts';
import type { PgWalProgress, PgWalRange } from '../postgres/wal/pg-wal.ts';
import {
  decodeConfiguration,
  decodeHistory,
  encodeConfiguration,
  encodeHistory,
  need,
  readNumber,
} from './log-fields.ts';

export const PROTOCOL_MAGIC = 0x53525453; // The safekeeper protocol's magic number: "STRS" in ASCII.
export const PROTOCOL_VERSIONS: VersionRange = { oldest: 5, newest: 5 };

export const FRAME = {
  hello: 1,
  helloReply: 2,
  error: 3,
  ping: 4,
  pong: 5,
  create: 9,
  greeting: 10,
  greetingReply: 11,
  vote: 12,
  voteReply: 13,
  elected: 14,
  append: 15,
  appendReply: 16,
  refusal: 17,
  termNotice: 18,
  renew: 19,
  read: 20,
  wal: 21,
  hurry: 22,
  watch: 30,
  progress: 31,
  feedback: 32,
  request: 40,
  response: 41,
  lease: 50,
  release: 51,
  load: 52,
  loadReply: 53,
} as const;

/** The largest frame that a safekeeper accepts. */
export const MAX_FRAME_BYTES = 4 * 1024 * 1024;
/** The maximum number of WAL bytes in one frame of type `append` or `wal`. */
export const MAX_WAL_BYTES = 512 * 1024;

const HELLO_FIXED_BYTES = 6;
/** In the safekeeper protocol, the size of the fields that precede the WAL bytes in an `append` frame's payload. */
export const APPEND_FIXED_BYTES = 24;
const APPEND_REPLY_BYTES = 40;
/** The size of a `greeting-reply` frame's payload, excluding the safekeeper configuration at its end. */
const GREETING_REPLY_BYTES = 25;
const VOTE_BYTES = 12;
const FLAG_ABSENT = 1;
const FLAG_BLANK = 2;
const FLAG_LED = 4;
const FLAG_NEVER_HAD = 8;
const FLAG_GRANTED = 1;
const FLAG_VOTER = 2;
const WAL_FIXED_BYTES = 16;
const PROGRESS_ENTRY_BYTES = 48;
const FEEDBACK_ENTRY_BYTES = 48;
const VOTE_REPLY_FIXED_BYTES = 29;

/**
 * A proposer's first message to a safekeeper. It identifies a timeline's WAL and describes its format. The safekeeper
 * stores these values when it creates the WAL, and later greetings must match them.
 */
export interface Greeting {
  readonly tenantId: string;
  readonly timelineId: string;
  /** The LSN at which the timeline begins. It is always the end of a complete WAL record. */
  readonly startLsn: Lsn;
  readonly pgVersion: number;
  /** Postgres' system identifier, a u64 in decimal. */
  readonly systemId: string;
}

export type GreetingReply =
  /**
   * The safekeeper's reply if it has no WAL for the timeline. `incarnation` is an ID of 16 hex digits that changes at
   * each safekeeper start. A client that then asks the safekeeper to create the WAL must include this ID in its
   * request. `neverHad` is true if the safekeeper is certain that it has not lost this WAL.
   */
  | { readonly kind: 'absent'; readonly nodeId: number; readonly incarnation: string; readonly neverHad?: boolean }
  | {
      readonly kind: 'present';
      readonly nodeId: number;
      readonly term: number;
      readonly generation: number;
      readonly configuration: Configuration;
      readonly isBlank: boolean;
      /** True if another proposer is connected to the safekeeper and leads this timeline. */
      readonly hasLeader: boolean;
    };

export interface CreateRequest {
  readonly incarnation: string;
  readonly state: AcceptorState;
  /** True if the timeline is already in use, and its WAL is being created on a safekeeper that has never had a copy. */
  readonly isLate?: boolean | undefined;
}

/**
 * A request to create an empty WAL for a timeline on a new safekeeper. The WAL begins at the commit LSN of `state`.
 * `incarnation` is an ID that changes at each safekeeper start. It must equal the ID that the safekeeper sent when it
 * reported that it has no WAL for the timeline.
 */
export interface GiveRequest extends CreateRequest {
  readonly timeline: Greeting;
}

export interface LoadRequest extends PgWalRange {
  readonly term: number;
  readonly commitLsn: Lsn;
}

/** `error` means that nothing was read. */
export type LoadReply = PgWalProgress | { readonly error: ErrorBody };

export interface ReadRequest {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly fromLsn: Lsn;
  /**
   * Set by a leading proposer that reads WAL to catch up a lagging safekeeper: the proposer's election term. The read
   * then goes up to the flush LSN, but only while this safekeeper's WAL is that of the term's leader. If absent, the
   * read returns only committed WAL, and follows it indefinitely.
   */
  readonly term?: number;
  /**
   * If true, the read goes up to the flush LSN, whichever election term wrote the WAL. Used to rebuild WAL that a
   * majority of the safekeepers has lost.
   */
  readonly isRebuild?: boolean;
}

export interface WalChunk {
  readonly lsn: Lsn;
  /**
   * The WAL bytes. They end at or before the commit LSN, unless the `ReadRequest` asked for uncommitted WAL with
   * `term`. The buffer is a view of the connection's receive buffer, not a copy.
   */
  readonly bytes: Buffer;
  readonly commitLsn: Lsn;
}

export interface TimelineProgress {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly commitLsn: Lsn;
  /**
   * The LSN up to which the safekeeper has flushed the timeline's WAL. It is only a lower bound until a proposer has
   * connected since the safekeeper's last start.
   */
  readonly flushLsn: Lsn;
}

/** The response to a `list` call. If the call's `knownId` is still current, `timelines` is left out. */
export interface TimelineList {
  readonly id: string;
  readonly timelines?: readonly TimelineProgress[];
}

/**
 * How much of a timeline's committed WAL a recovery from the object store would find, as far as one safekeeper knows.
 * Among several safekeepers, the one with the highest `storedLsn` is right.
 */
export interface WalUpload {
  /** All WAL before this LSN is in the object store, in segments or batches. It can lie inside a record. */
  readonly storedLsn: Lsn;
  /** The age of the oldest WAL after `storedLsn` that may have been acknowledged, or 0 if there is none. */
  readonly delayMs: number;
  /** True if WAL is waiting, and the last attempt to upload it failed. */
  readonly isFailing: boolean;
}

/** The status of one safekeeper's copy of a timeline's WAL. */
export interface TimelineWalStatus extends TimelineProgress {
  /** The LSN of the timeline's first WAL byte on the safekeeper's disk. */
  readonly localStartLsn: Lsn;
  readonly offloadedLsn: Lsn;
  /** True if the last attempt to offload WAL to the object store failed. */
  readonly isOffloadFailing: boolean;
  /** Absent if the safekeeper does not upload continuously. */
  readonly upload?: WalUpload;
  /** The pageserver's progress. Absent if no pageserver has reported it since the safekeeper started. */
  readonly feedback?: PageserverFeedback;
  /** Why the safekeeper does not serve this timeline. */
  readonly failure?: string;
  /**
   * Describes corruption in this safekeeper's copy of the timeline's WAL. The copy does not count towards a quorum
   * until it is repaired from other safekeepers. The LSNs in this status are 0 if the corruption has left them unknown.
   */
  readonly damage?: string;
  /** True if this copy replaces a lost one, and may not vote until it has caught up. */
  readonly isBarred?: boolean;
}

/** A pageserver's progress on a timeline. */
export interface PageserverFeedback {
  readonly timelineId: string;
  /** The pageserver has ingested the WAL up to this LSN, and can serve pages as of it. */
  readonly ingestedLsn: Lsn;
  /** WAL before this LSN is in layers on the pageserver's disk. */
  readonly flushedLsn: Lsn;
  /**
   * WAL before this LSN is safely stored as layers in the object store. The timeline index that references these layers
   * cannot be superseded by another pageserver.
   */
  readonly remoteLsn: Lsn;
  /**
   * The oldest LSN that is still readable or that a replication slot still needs. WAL that ends before it can be
   * removed.
   */
  readonly oldestLsn: Lsn;
}

export interface ErrorBody {
  readonly code: string;
  readonly message: string;
}

export function encodeHello(token: string): Buffer {
  const fixed = Buffer.alloc(HELLO_FIXED_BYTES);
  fixed.writeUInt32LE(PROTOCOL_MAGIC, 0);
  writeVersions(PROTOCOL_VERSIONS, fixed, 4);
  return encodeFrame(FRAME.hello, fixed, Buffer.from(token));
}

/**
 * Decodes a safekeeper client's hello frame. Returns its token and the protocol version to use. Throws `bad-request`
 * for another protocol, or if there is no common version.
 */
export function decodeHello(payload: Buffer): { readonly token: string; readonly version: number } {
  need(payload, HELLO_FIXED_BYTES, 'hello');
  if (payload.readUInt32LE(0) !== PROTOCOL_MAGIC) {
    throw new StrataError('bad-request', 'the hello is not of the safekeeper protocol');
  }
  const version = chooseVersion('safekeeper', PROTOCOL_VERSIONS, payload, 4);
  return { token: payload.toString('utf8', HELLO_FIXED_BYTES), version };
}

export function encodeHelloReply(nodeId: number, version = PROTOCOL_VERSIONS.newest): Buffer {
  const payload = Buffer.alloc(5);
  payload.writeUInt32LE(nodeId);
  payload.writeUInt8(version, 4);
  return encodeFrame(FRAME.helloReply, payload);
}

export function decodeHelloReply(payload: Buffer): { readonly nodeId: number; readonly version: number } {
  return { nodeId: payload.readUInt32LE(0), version: payload.readUInt8(4) };
}

export function encodeJson(type: number, body: unknown): Buffer {
  return encodeFrame(type, Buffer.from(JSON.stringify(body)));
}

export function decodeJson(payload: Buffer): unknown {
  try {
    return JSON.parse(payload.toString('utf8'));
  } catch (error) {
    throw new StrataError('bad-request', `frame of ${payload.length} bytes is not valid JSON`, { cause: error });
  }
}

export function encodeGreetingReply(reply: GreetingReply): Buffer {
  const payload = Buffer.alloc(GREETING_REPLY_BYTES);
  payload.writeUInt32LE(reply.nodeId);
  if (reply.kind === 'absent') {
    payload[4] = FLAG_ABSENT | (reply.neverHad === true ? FLAG_NEVER_HAD : 0);
    payload.write(reply.incarnation, 5, 8, 'hex');
  } else {
    payload[4] = (reply.isBlank ? FLAG_BLANK : 0) | (reply.hasLeader ? FLAG_LED : 0);
    writeLsn(payload, reply.term, 13);
    payload.writeUInt32LE(reply.generation, 21);
    return encodeFrame(FRAME.greetingReply, payload, encodeConfiguration(reply.configuration));
  }
  return encodeFrame(FRAME.greetingReply, payload);
}

export function decodeGreetingReply(payload: Buffer): GreetingReply {
  need(payload, GREETING_REPLY_BYTES, 'greeting-reply');
  const nodeId = payload.readUInt32LE(0);
  const flags = payload[4]!;
  if ((flags & FLAG_ABSENT) !== 0) {
    const neverHad = (flags & FLAG_NEVER_HAD) === 0 ? {} : { neverHad: true };
    return { kind: 'absent', nodeId, incarnation: payload.toString('hex', 5, 13), ...neverHad };
  }
  return {
    kind: 'present',
    nodeId,
    term: readLsn(payload, 13),
    generation: payload.readUInt32LE(21),
    configuration: decodeConfiguration(payload, GREETING_REPLY_BYTES).configuration,
    isBlank: (flags & FLAG_BLANK) !== 0,
    hasLeader: (flags & FLAG_LED) !== 0,
  };
}

/**
 * Encodes the header of the `append` frame in which a proposer sends WAL to a safekeeper. The caller must write the WAL
 * bytes directly after it.
 */
export function encodeAppendHead(message: Append): Buffer {
  const head = Buffer.allocUnsafe(FRAME_HEADER_BYTES + APPEND_FIXED_BYTES);
  head.writeUInt32LE(APPEND_FIXED_BYTES + message.bytes.length, 0);
  head[4] = FRAME.append;
  writeLsn(head, message.term, 5);
  writeLsn(head, message.beginLsn, 13);
  writeLsn(head, message.commitLsn, 21);
  return head;
}

export function encodeProposerMessage(message: Exclude<ProposerMessage, Append>): Buffer {
  if (message.kind !== 'elected') {
    const payload = Buffer.alloc(VOTE_BYTES);
    writeLsn(payload, message.term, 0);
    payload.writeUInt32LE(message.generation, 8);
    return encodeFrame(FRAME[message.kind], payload, encodeConfiguration(message.configuration));
  }
  const fixed = Buffer.alloc(16);
  writeLsn(fixed, message.term, 0);
  writeLsn(fixed, message.startLsn, 8);
  return encodeFrame(FRAME.elected, fixed, encodeHistory(message.history));
}

/**
 * Decodes a proposer's consensus message to a safekeeper. Returns undefined for any other frame. The WAL bytes of an
 * `append` message share memory with `payload`.
 */
export function decodeProposerMessage(type: number, payload: Buffer): ProposerMessage | undefined {
  switch (type) {
    case FRAME.append:
      need(payload, APPEND_FIXED_BYTES, 'append');
      return {
        kind: 'append',
        term: readLsn(payload, 0),
        beginLsn: readLsn(payload, 8),
        commitLsn: readLsn(payload, 16),
        bytes: payload.subarray(APPEND_FIXED_BYTES),
      };
    case FRAME.vote:
      need(payload, VOTE_BYTES, 'vote');
      return { kind: 'vote', ...decodeVote(payload) };
    case FRAME.renew:
      need(payload, VOTE_BYTES, 'renew');
      return { kind: 'renew', ...decodeVote(payload) };
    case FRAME.elected:
      need(payload, 16, 'elected');
      return {
        kind: 'elected',
        term: readNumber(payload, 0),
        startLsn: readNumber(payload, 8),
        history: decodeHistory(payload, 16),
      };
    default:
      return undefined;
  }
}

export function encodeAcceptorMessage(message: AcceptorMessage): Buffer {
  switch (message.kind) {
    case 'append-reply': {
      const frame = Buffer.allocUnsafe(FRAME_HEADER_BYTES + APPEND_REPLY_BYTES);
      frame.writeUInt32LE(APPEND_REPLY_BYTES, 0);
      frame[4] = FRAME.appendReply;
      writeLsn(frame, message.term, 5);
      writeLsn(frame, message.flushLsn, 13);
      writeLsn(frame, message.writeLsn, 21);
      writeLsn(frame, message.commitLsn, 29);
      frame.writeUInt32LE(message.generation, 37);
      frame.writeUInt32LE(message.configurationVersion, 41);
      return frame;
    }
    case 'vote-reply': {
      const fixed = Buffer.alloc(VOTE_REPLY_FIXED_BYTES);
      writeLsn(fixed, message.term, 0);
      writeLsn(fixed, message.flushLsn, 8);
      writeLsn(fixed, message.commitLsn, 16);
      fixed.writeUInt32LE(message.generation, 24);
      fixed[28] = (message.granted ? FLAG_GRANTED : 0) | (message.isVoter ? FLAG_VOTER : 0);
      const configuration = encodeConfiguration(message.configuration);
      return encodeFrame(FRAME.voteReply, fixed, configuration, encodeHistory(message.history));
    }
    case 'refusal': {
      const fixed = Buffer.alloc(8);
      writeLsn(fixed, message.term, 0);
      return encodeFrame(FRAME.refusal, fixed, Buffer.from(message.message));
    }
    case 'term-notice': {
      const fixed = Buffer.alloc(8);
      writeLsn(fixed, message.term, 0);
      return encodeFrame(FRAME.termNotice, fixed);
    }
  }
}

/** Decodes a safekeeper's consensus message to a proposer. Returns undefined for any other frame. */
export function decodeAcceptorMessage(type: number, payload: Buffer): AcceptorMessage | undefined {
  switch (type) {
    case FRAME.appendReply:
      need(payload, APPEND_REPLY_BYTES, 'append-reply');
      return {
        kind: 'append-reply',
        term: readLsn(payload, 0),
        flushLsn: readLsn(payload, 8),
        writeLsn: readLsn(payload, 16),
        commitLsn: readLsn(payload, 24),
        generation: payload.readUInt32LE(32),
        configurationVersion: payload.readUInt32LE(36),
      };
    case FRAME.voteReply: {
      need(payload, VOTE_REPLY_FIXED_BYTES, 'vote-reply');
      const { configuration, end } = decodeConfiguration(payload, VOTE_REPLY_FIXED_BYTES);
      return {
        kind: 'vote-reply',
        term: readLsn(payload, 0),
        flushLsn: readLsn(payload, 8),
        commitLsn: readLsn(payload, 16),
        generation: payload.readUInt32LE(24),
        granted: (payload[28]! & FLAG_GRANTED) !== 0,
        isVoter: (payload[28]! & FLAG_VOTER) !== 0,
        configuration,
        history: decodeHistory(payload, end),
      };
    }
    case FRAME.refusal:
      need(payload, 8, 'refusal');
      return { kind: 'refusal', term: readLsn(payload, 0), message: payload.toString('utf8', 8) };
    case FRAME.termNotice:
      need(payload, 8, 'term-notice');
      return { kind: 'term-notice', term: readLsn(payload, 0) };
    default:
      return undefined;
  }
}

/**
 * Encodes the header of the `wal` frame in which a safekeeper sends WAL to a reader. The caller must write the WAL
 * bytes directly after it.
 */
export function encodeWalHead(lsn: Lsn, commitLsn: Lsn, walBytes: number): Buffer {
  const head = Buffer.allocUnsafe(FRAME_HEADER_BYTES + WAL_FIXED_BYTES);
  head.writeUInt32LE(WAL_FIXED_BYTES + walBytes, 0);
  head[4] = FRAME.wal;
  writeLsn(head, lsn, 5);
  writeLsn(head, commitLsn, 13);
  return head;
}

export function decodeWal(payload: Buffer): WalChunk {
  need(payload, WAL_FIXED_BYTES, 'wal');
  return { lsn: readLsn(payload, 0), commitLsn: readLsn(payload, 8), bytes: payload.subarray(WAL_FIXED_BYTES) };
}

export function encodeLease({ term, askedAtMs }: LeaseRequest, clockMs?: number): Buffer {
  const payload = Buffer.alloc(clockMs === undefined ? 16 : 24);
  writeLsn(payload, term, 0);
  writeLsn(payload, askedAtMs, 8);
  if (clockMs !== undefined) writeLsn(payload, clockMs, 16);
  return encodeFrame(FRAME.lease, payload);
}

export function decodeLease(payload: Buffer): LeaseRequest {
  need(payload, 16, 'lease');
  return { term: readNumber(payload, 0), askedAtMs: readNumber(payload, 8) };
}

/** Returns the time on the host that asks for a lease, if the request has it. */
export function decodeLeaseClock(payload: Buffer): number | undefined {
  return payload.length < 24 ? undefined : readNumber(payload, 16);
}

export function encodeRelease(term: number): Buffer {
  const payload = Buffer.alloc(8);
  writeLsn(payload, term, 0);
  return encodeFrame(FRAME.release, payload);
}

export function decodeRelease(payload: Buffer): number {
  need(payload, 8, 'release');
  return readNumber(payload, 0);
}

export function encodeHurry(lsn: Lsn): Buffer {
  const payload = Buffer.alloc(8);
  writeLsn(payload, lsn, 0);
  return encodeFrame(FRAME.hurry, payload);
}

export function decodeHurry(payload: Buffer): Lsn {
  need(payload, 8, 'hurry');
  return readLsn(payload, 0);
}

export function encodeProgress(entries: readonly TimelineProgress[]): Buffer {
  const payload = Buffer.alloc(entries.length * PROGRESS_ENTRY_BYTES);
  let offset = 0;
  for (const entry of entries) {
    payload.write(entry.tenantId, offset, 16, 'hex');
    payload.write(entry.timelineId, offset + 16, 16, 'hex');
    writeLsn(payload, entry.commitLsn, offset + 32);
    writeLsn(payload, entry.flushLsn, offset + 40);
    offset += PROGRESS_ENTRY_BYTES;
  }
  return encodeFrame(FRAME.progress, payload);
}

export function decodeProgress(payload: Buffer): TimelineProgress[] {
  if (payload.length % PROGRESS_ENTRY_BYTES !== 0) {
    throw new StrataError('bad-request', `progress frame has an invalid length of ${payload.length} bytes`);
  }
  const entries: TimelineProgress[] = [];
  for (let offset = 0; offset < payload.length; offset += PROGRESS_ENTRY_BYTES) {
    entries.push({
      tenantId: payload.toString('hex', offset, offset + 16),
      timelineId: payload.toString('hex', offset + 16, offset + 32),
      commitLsn: readLsn(payload, offset + 32),
      flushLsn: readLsn(payload, offset + 40),
    });
  }
  return entries;
}

export function encodeFeedback(entries: readonly PageserverFeedback[]): Buffer {
  const payload = Buffer.alloc(entries.length * FEEDBACK_ENTRY_BYTES);
  entries.forEach(({ timelineId, ingestedLsn, flushedLsn, remoteLsn, oldestLsn }, index) => {
    const offset = index * FEEDBACK_ENTRY_BYTES;
    payload.write(timelineId, offset, 16, 'hex');
    [ingestedLsn, flushedLsn, remoteLsn, oldestLsn].forEach((lsn, at) => writeLsn(payload, lsn, offset + 16 + 8 * at));
  });
  return encodeFrame(FRAME.feedback, payload);
}

export function decodeFeedback(payload: Buffer): PageserverFeedback[] {
  if (payload.length % FEEDBACK_ENTRY_BYTES !== 0) {
    throw new StrataError('bad-request', `feedback frame has an invalid length of ${payload.length} bytes`);
  }
  return Array.from({ length: payload.length / FEEDBACK_ENTRY_BYTES }, (_, index) => {
    const offset = index * FEEDBACK_ENTRY_BYTES;
    return {
      timelineId: payload.toString('hex', offset, offset + 16),
      ingestedLsn: readLsn(payload, offset + 16),
      flushedLsn: readLsn(payload, offset + 24),
      remoteLsn: readLsn(payload, offset + 32),
      oldestLsn: readLsn(payload, offset + 40),
    };
  });
}

function decodeVote(payload: Buffer): Omit<VoteRequest, 'kind'> {
  const { configuration } = decodeConfiguration(payload, VOTE_BYTES);
  return { term: readNumber(payload, 0), generation: payload.readUInt32LE(8), configuration };
}
