/**
 * Seals the WAL of a branch that has no primary: appends the records that tell a hot standby which transactions ended
 * with the last primary, and which remain. A Postgres that restarts after a crash does this itself. A compute does not
 * restart until a client connects, so its replicas would keep the locks of its transactions indefinitely.
 *
 * The records, in order:
 *
 * 1. An abort for each unfinished transaction that is newer than the oldest prepared transaction. At a shutdown
 *    checkpoint, a standby forgets only the transactions that are older (ProcArrayApplyRecoveryInfo in procarray.c).
 * 2. A shutdown checkpoint, the same as a new primary would write.
 * 3. The AccessExclusive locks of prepared transactions, which a standby that starts at the checkpoint does not know.
 * 4. The list of unlogged relations that a clean shutdown has stored, because it is valid only at the end of the WAL.
 *
 * WAL that ends with a shutdown checkpoint and needs no other record is left unchanged, so the kept cache stays valid.
 */
import type { Basebackup } from '../../api/basebackup.ts';
import { encodeFileMessage } from '../../api/files/decoding-files.ts';
import { encodeSavedUnlogged, savedUnloggedOf } from '../../api/files/saved-unlogged.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import { timeLimitSignal } from '../../base/time-limit.ts';
import { decodeControlFile } from '../../postgres/control-file.ts';
import { forgeShutdownCheckpoint } from '../../postgres/forge-checkpoint.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { RM_LOGICALMSG, RM_STANDBY, RM_XACT } from '../../postgres/rmgr.ts';
import { toPgVersion } from '../../postgres/version.ts';
import { encodeRecordAt } from '../../postgres/wal/writer.ts';
import { decodeTwoPhaseFile, encodeAbort, type TwoPhaseState } from '../../postgres/xact-record.ts';
import { electProposer, type ProposerOptions } from '../../proposer/proposer.ts';
import type { HeldUnlogged } from './held-unlogged.ts';

const TIMEOUT_MS = 60_000;
const XLOG_STANDBY_LOCK = 0x00;
const XLOG_LOGICAL_MESSAGE = 0x00;
const FIRST_NORMAL_XID = 3;
/** pg_xact has two bits per transaction, in segments of 32 pages (access/clog.h). */
const XIDS_PER_SEGMENT = 32 * 8192 * 4;
const COMMITTED = 1;
const ABORTED = 2;

export interface SealOptions extends Pick<ProposerOptions, 'safekeepers' | 'token' | 'log'> {
  readonly pageserver: PageserverClient;
  /** The unlogged relations that wait on this host. Their compute's last WAL must precede the seal. */
  readonly held?: HeldUnlogged;
}

/**
 * Tells read replicas which transactions ended when the branch's last primary stopped, by appending records to the
 * timeline's WAL. The safekeepers must already have all WAL that the primary flushed locally (own-wal.ts). Throws
 * `conflict` if the timeline has a leader. Resolves once the pageserver has ingested all of the WAL.
 */
export async function sealWal(options: SealOptions, timelineId: string, stop: AbortSignal): Promise<void> {
  const { pageserver, held, ...election } = options;
  const signal = AbortSignal.any([
    stop,
    timeLimitSignal({
      step: `sealing the WAL of timeline ${timelineId}`,
      limitMs: TIMEOUT_MS,
      outcome: 'it was cancelled',
    }),
  ]);
  const timeline = await pageserver.timelineIdentity(timelineId, signal);
  if (!timeline.hasWal) return;
  const proposer = await electProposer({ ...election, timeline, mayCreate: false, yieldsToLeader: true, signal });
  try {
    await held?.claim(timelineId, proposer, signal);
    const startLsn = proposer.endLsn;
    let state = await pageserver.basebackup(timelineId, startLsn, TIMEOUT_MS, signal);
    const prepared = state.files
      .filter(({ path }) => path.startsWith('pg_twophase/'))
      .map(({ bytes }) => decodeTwoPhaseFile(bytes, toPgVersion(state.pgVersion)));
    if (state.shutdownLsn === startLsn && prepared.every(({ exclusiveLocks }) => exclusiveLocks.length === 0)) return;
    if (prepared.length > 0 && state.absentFiles.length > 0) {
      state = await pageserver.basebackup(timelineId, startLsn, TIMEOUT_MS, signal, true);
    }
    proposer.append(startLsn, encodeSeal(timelineId, state, prepared));
    await proposer.waitCommitted(proposer.endLsn, signal);
  } finally {
    await proposer.close();
  }
  await pageserver.waitLsn(timelineId, proposer.endLsn, TIMEOUT_MS, signal);
}

function encodeSeal(timelineId: string, state: Basebackup, prepared: readonly TwoPhaseState[]): Buffer {
  const controlFile = decodeControlFile(state.controlFile);
  const { version, systemId } = controlFile;
  const parts: Buffer[] = [];
  let end = { lsn: state.lsn, prevLsn: state.prevRecordLsn };
  const add = (record: { rmid: number; info: number; xid: number; mainData: Buffer }): void => {
    const { bytes, startLsn, endLsn } = encodeRecordAt({ ...record, ...end, version, systemId });
    parts.push(bytes);
    end = { lsn: endLsn, prevLsn: startLsn };
  };
  const now = new Date();
  for (const xid of unfinishedXids(state, prepared)) add({ rmid: RM_XACT, xid, ...encodeAbort(now) });
  const time = Math.floor(now.getTime() / 1000);
  const { checkPoint, parameters } = state;
  const checkpoint = forgeShutdownCheckpoint({ ...end, controlFile, state: checkPoint, parameters, time });
  parts.push(checkpoint.wal);
  end = { lsn: checkpoint.endLsn, prevLsn: checkpoint.startLsn };
  for (const { xid, exclusiveLocks } of prepared) {
    if (exclusiveLocks.length === 0) continue;
    // Encodes xl_standby_locks: a count, then the xid, database and relation of each lock.
    const words = [exclusiveLocks.length, ...exclusiveLocks.flatMap(({ db, relation }) => [xid, db, relation])];
    add({ rmid: RM_STANDBY, info: XLOG_STANDBY_LOCK, xid: 0, mainData: Buffer.from(Uint32Array.from(words).buffer) });
  }
  const unlogged = savedUnloggedOf(state, { timelineId, isRequired: false });
  if (unlogged !== undefined) {
    const listAt = (lsn: Lsn) => {
      const mainData = encodeFileMessage(encodeSavedUnlogged(timelineId, lsn, unlogged));
      return { rmid: RM_LOGICALMSG, info: XLOG_LOGICAL_MESSAGE, xid: 0, mainData };
    };
    // The list contains the LSN at which its own record ends.
    add(listAt(encodeRecordAt({ ...listAt(0), ...end, version, systemId }).endLsn));
  }
  return Buffer.concat(parts);
}

/**
 * Yields the IDs of the transactions that are newer than the oldest prepared transaction and have neither committed nor
 * aborted. Prepared transactions and their subtransactions are excluded.
 */
function* unfinishedXids({ checkPoint, files }: Basebackup, prepared: readonly TwoPhaseState[]): Generator<number> {
  const segments = new Map<number, Buffer>();
  for (const { path, bytes } of files) {
    if (path.startsWith('pg_xact/')) segments.set(parseInt(path.slice('pg_xact/'.length), 16), bytes);
  }
  const remaining = new Set(prepared.flatMap(({ xid, subxacts }) => [xid, ...subxacts]));
  const oldestAge = Math.max(0, ...prepared.map(({ xid }) => (checkPoint.nextXid - xid) >>> 0));
  for (let age = oldestAge; age > 0; age--) {
    const xid = (checkPoint.nextXid - age) >>> 0;
    const byte = segments.get(Math.floor(xid / XIDS_PER_SEGMENT))?.[(xid % XIDS_PER_SEGMENT) >> 2];
    if (byte === undefined || xid < FIRST_NORMAL_XID) continue;
    const status = (byte >> ((xid & 3) * 2)) & 3;
    if (status !== COMMITTED && status !== ABORTED && !remaining.has(xid)) yield xid;
  }
}
