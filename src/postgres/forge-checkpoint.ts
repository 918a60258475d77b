/**
 * Forges a shutdown checkpoint: a WAL record and a control file that let an unmodified Postgres start at an LSN without
 * recovery, as if it had shut down cleanly there.
 *
 * The record is appended to the branch's WAL and links back to the real preceding record, so it becomes the first
 * record of the new compute's WAL. Like every shutdown checkpoint, it is its own redo point.
 */

import { encodeCheckPoint } from './checkpoint.ts';
import type { CheckPoint } from './checkpoint.ts';
import { DB_SHUTDOWNED, encodeControlFile } from './control-file.ts';
import type { ControlFile, ControlFileParameters } from './control-file.ts';
import { skipPageHeader } from './lsn.ts';
import type { Lsn } from './lsn.ts';
import { RM_XLOG } from './rmgr.ts';
import { WAL_TIMELINE_ID } from './wal/page-header.ts';
import { encodeRecordAt, walSegmentWithTail } from './wal/writer.ts';
import type { SparseSegment } from './wal/writer.ts';

const XLOG_CHECKPOINT_SHUTDOWN = 0x00;
const FIRST_NORMAL_XID = 3;

export interface ForgeCheckpoint {
  /**
   * A control file of this Postgres cluster, of any age. Only its Postgres version, system identifier and settings are
   * needed.
   */
  readonly controlFile: ControlFile;
  /**
   * The field values for the forged checkpoint record. Five fields are ignored here, because forging sets them: the
   * redo LSN, timeline ID, wal_level, time and oldest running xid.
   */
  readonly state: CheckPoint;
  /** The end of the last complete WAL record. */
  readonly lsn: Lsn;
  /** The start of the last complete WAL record. */
  readonly prevLsn: Lsn;
  /** The checkpoint's time, in seconds since 1970. */
  readonly time: number;
  /**
   * The settings of the Postgres that will start from this checkpoint. They go into the control file, so that Postgres
   * need not write an XLOG_PARAMETER_CHANGE record at startup.
   */
  readonly parameters?: Partial<ControlFileParameters>;
}

export interface ForgedCheckpoint {
  /** The 8192 bytes of global/pg_control. */
  readonly controlFile: Buffer;
  /**
   * The checkpoint record as WAL bytes, including any page headers. They cover the range from the requested `lsn` to
   * `endLsn`.
   */
  readonly wal: Buffer;
  /** The start of the checkpoint record, which is also its redo point. */
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  readonly checkPoint: CheckPoint;
  /** The pg_wal segment files that Postgres needs to start. */
  readonly segments: readonly SparseSegment[];
}

export function forgeShutdownCheckpoint(forge: ForgeCheckpoint): ForgedCheckpoint {
  const { lsn, prevLsn, time, state } = forge;
  const { version, systemId } = forge.controlFile;
  if (state.nextXid % 0x100000000 < FIRST_NORMAL_XID)
    throw new RangeError(`next transaction id ${state.nextXid} is not a normal one`);
  const startLsn = skipPageHeader(lsn);
  const walLevel = forge.parameters?.walLevel ?? forge.controlFile.walLevel;
  const checkPoint: CheckPoint = {
    ...state,
    redo: startLsn,
    timelineId: WAL_TIMELINE_ID,
    prevTimelineId: WAL_TIMELINE_ID,
    walLevel: version >= 17 ? walLevel : 0,
    time,
    oldestActiveXid: 0,
  };
  const record = encodeRecordAt({
    lsn,
    prevLsn,
    rmid: RM_XLOG,
    info: XLOG_CHECKPOINT_SHUTDOWN,
    xid: 0,
    mainData: encodeCheckPoint(checkPoint, version),
    version,
    systemId,
  });
  const controlFile = encodeControlFile({
    ...forge.controlFile,
    ...forge.parameters,
    state: DB_SHUTDOWNED,
    time,
    checkPoint: startLsn,
    checkPointCopy: checkPoint,
    minRecoveryPoint: 0,
    minRecoveryPointTli: 0,
    backupStartPoint: 0,
    backupEndPoint: 0,
    backupEndRequired: false,
  });
  const segments = walSegmentWithTail(lsn, record.bytes, version, systemId);
  return { controlFile, wal: record.bytes, startLsn, endLsn: record.endLsn, checkPoint, segments };
}
