/**
 * Tells whether a server continues the history that the branch has. A slot can survive a failover to a standby that
 * lacks the last commits, and a restore of the disk. The server would then stream on without a complaint.
 */
import type { Client } from 'pg';
import { formatLsn, type Lsn, parseLsn } from '../../../postgres/lsn.ts';
import { ask, SourceError } from './sessions.ts';

export interface History {
  readonly system: string;
  readonly timeline: number;
  /** The last transaction with changes before the branch's position. ChangeStream looks for it in the source's WAL. */
  readonly lastCommit?: Commit | undefined;
}

export interface Commit {
  readonly xid: number;
  readonly endLsn: Lsn;
  readonly committedAtMs: number;
}

/** Identifies the source's history up to a position, by its last transaction with changes. */
export interface Mark {
  readonly lsn: Lsn;
  readonly lastCommit: Commit | undefined;
}

export interface Server extends History {
  readonly endLsn: Lsn;
}

export class HistoryDiverged extends Error {
  constructor(evidence: string, position: Lsn) {
    super(
      `the source no longer continues the branch's history, as after a failover or a restore: ${evidence}; ` +
        `the branch has changes up to ${formatLsn(position)}, and the source may have lost some of them`,
    );
  }
}

/** `client` is a replication connection. */
export async function identify(client: Client): Promise<Server> {
  const [row] = await ask<{ systemid: string; timeline: string; xlogpos: string }>(client, 'IDENTIFY_SYSTEM');
  return { system: row!.systemid, timeline: Number(row!.timeline), endLsn: parseLsn(row!.xlogpos) };
}

/**
 * Throws `HistoryDiverged` unless the server continues the branch's WAL history. The branch has streamed changes up to
 * `position`, and table copies up to `barrier`.
 */
export async function assertContinues(
  client: Client,
  known: History,
  { system, timeline, endLsn }: Server,
  position: Lsn,
  barrier: Lsn,
): Promise<void> {
  const seenLsn = Math.max(position, barrier);
  const diverged = (evidence: string) => new HistoryDiverged(evidence, seenLsn);
  if (system !== known.system) throw diverged(`its system identifier is ${system} instead of ${known.system}`);
  if (timeline < known.timeline) throw diverged(`it is on timeline ${timeline} instead of ${known.timeline}`);
  const ends = timeline === known.timeline ? undefined : await timelineEnds(client, timeline);
  if (ends !== undefined) {
    const end = ends.get(known.timeline);
    if (end === undefined) throw diverged(`its timeline ${timeline} does not descend from timeline ${known.timeline}`);
    if (end < seenLsn) throw diverged(`it left timeline ${known.timeline} at ${formatLsn(end)}`);
  }
  if (endLsn < seenLsn) throw diverged(`its WAL ends at ${formatLsn(endLsn)}`);
}

/** Returns undefined if the server does not provide the history file. The last commit is then the only evidence. */
async function timelineEnds(client: Client, timeline: number): Promise<Map<number, Lsn> | undefined> {
  try {
    const [file] = await ask<{ content: Buffer | string }>(client, `TIMELINE_HISTORY ${timeline}`);
    const lines = String(file!.content).matchAll(/^\s*(\d+)\s+([\dA-F]+\/[\dA-F]+)/gm);
    return new Map(Array.from(lines, ([, parent, end]) => [Number(parent), parseLsn(end!)]));
  } catch (error) {
    if (error instanceof SourceError && /^(?:0A|42|58P01)/.test(error.sqlState ?? '')) return undefined;
    throw error;
  }
}
