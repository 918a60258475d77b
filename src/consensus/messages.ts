/**
 * The messages between proposers and acceptors. The rules are in acceptor.ts and proposer.ts, and the wire format is in
 * api/safekeeper-protocol.ts.
 *
 * On each new connection, a proposer and an acceptor exchange messages in this order:
 *   greeting → greeting-reply, vote → vote-reply, elected → append-reply, append… → append-reply…
 * Acknowledgements are cumulative. A refusal or a term-notice can arrive at any time.
 *
 * An acceptor that lacks the log reports this instead of sending greeting-reply, and waits for a `create` message. It
 * may never have had the log, or may have lost its disk. Either way it has no record of its acknowledgements and votes,
 * so it must not count again until both conditions hold (see proposer.ts on acceptors that lost their log):
 * - A majority that excludes it has persisted a higher *generation*, which voids its earlier votes.
 * - Its new log has reached `votesFrom`, and so holds all WAL that it may have helped to commit.
 *
 * The *configuration* (configuration.ts) lists the acceptors of the log. Every vote is requested and granted under a
 * configuration. An acceptor adopts a newer configuration, and does not vote under an older one. Proposers and
 * acceptors always report the newest configuration that they know.
 */
import type { Lsn } from '../postgres/lsn.ts';
import type { Configuration } from './configuration.ts';

/** From `startLsn` on, the log was written by the leader of `term`. */
export interface TermStart {
  readonly term: number;
  readonly startLsn: Lsn;
}

/**
 * A term history: the LSN at which each leader's term starts in a timeline's WAL. Entries are in ascending order of
 * term, and their LSNs never decrease. The first entry is term 0 at the timeline's start, and stands for the WAL that a
 * branch inherits. Entries after the first may have been pruned (term-history.ts).
 */
export type TermHistory = readonly TermStart[];

export interface VoteRequest {
  readonly kind: 'vote';
  readonly term: number;
  /**
   * The highest generation (a counter of safekeeper disk losses) that the proposer knows. An acceptor that knows a
   * higher one denies its vote, because the proposer may hold votes from a safekeeper that has since lost its disk.
   */
  readonly generation: number;
  readonly configuration: Configuration;
}

/**
 * Sent by the leader to make a follower persist the generation (a counter of safekeeper disk losses) and the membership
 * configuration. The response is an append-reply.
 */
export interface Renew {
  readonly kind: 'renew';
  readonly term: number;
  readonly generation: number;
  readonly configuration: Configuration;
}

export interface VoteReply {
  readonly kind: 'vote-reply';
  /** The acceptor's term after it has handled the vote request. */
  readonly term: number;
  readonly granted: boolean;
  /**
   * Whether the acceptor is eligible to vote. It is not if it is outside the configuration, or if it lost its disk and
   * has not caught up on the WAL yet. A vote request still raises the term of an ineligible acceptor.
   */
  readonly isVoter: boolean;
  readonly generation: number;
  readonly configuration: Configuration;
  readonly flushLsn: Lsn;
  readonly commitLsn: Lsn;
  /** The term history of the flushed WAL. Entries that start beyond flushLsn are omitted. */
  readonly history: TermHistory;
}

export interface Elected {
  readonly kind: 'elected';
  readonly term: number;
  /** The highest LSN up to which the leader's and the acceptor's logs match. Appends continue from this LSN. */
  readonly startLsn: Lsn;
  /** The leader's whole term history: the LSN at which each term starts. The last entry is the leader's own term. */
  readonly history: TermHistory;
}

export interface Append {
  readonly kind: 'append';
  readonly term: number;
  readonly beginLsn: Lsn;
  readonly commitLsn: Lsn;
  /** WAL bytes. May be empty, to carry only the commit LSN, and may end inside a record. */
  readonly bytes: Buffer;
}

export interface AppendReply {
  readonly kind: 'append-reply';
  /** The term of the leader whose WAL is acknowledged. */
  readonly term: number;
  /** The end of the last complete record that is durable. */
  readonly flushLsn: Lsn;
  /** The end of the durable WAL, which may lie inside a record. */
  readonly writeLsn: Lsn;
  readonly commitLsn: Lsn;
  readonly generation: number;
  /** The version of the configuration that the acceptor has persisted. */
  readonly configurationVersion: number;
}

/** The acceptor rejected a message. The proposer reconnects, or stops leading if `term` is above its own. */
export interface Refusal {
  readonly kind: 'refusal';
  readonly term: number;
  readonly message: string;
}

/** Announces a higher term, which deposes the leader of any lower term. */
export interface TermNotice {
  readonly kind: 'term-notice';
  readonly term: number;
}

export type ProposerMessage = VoteRequest | Elected | Append | Renew;
export type AcceptorMessage = VoteReply | AppendReply | Refusal | TermNotice;
