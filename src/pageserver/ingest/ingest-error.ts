/**
 * Thrown when a record cannot be ingested, because its implied changes are unknown or it contradicts the stored state.
 * No part of the record has been stored. The cause is external: an extension's custom record, or corrupt or foreign
 * WAL.
 */

import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { rmgrName } from '../../postgres/rmgr.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';

export class IngestError extends Error {
  override name = 'IngestError';
  /** The start LSN of the WAL record that could not be ingested. */
  readonly lsn: Lsn;

  constructor(record: WalRecord, reason: string) {
    const info = `0x${(record.info & 0xf0).toString(16).padStart(2, '0')}`;
    super(`cannot ingest ${rmgrName(record.rmid)} record ${info} at ${formatLsn(record.startLsn)}: ${reason}`);
    this.lsn = record.startLsn;
  }

  static unknownRecord(record: WalRecord): IngestError {
    return new IngestError(record, 'unknown record type, so its changes cannot be determined');
  }
}
