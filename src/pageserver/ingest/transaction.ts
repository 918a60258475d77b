/**
 * Decodes the commit, abort and prepare records of transactions. (Postgres: xact_redo in xact.c.)
 *
 * A commit or abort sets the status of the transaction and its subtransactions, and a commit also sets their timestamps
 * if tracked. Both drop the relations that the record lists, and the state file of a prepared transaction. A
 * transaction from logical replication also advances its origin. `Ingest` has its own fast path for plain commits,
 * which are the most common.
 */

import { TRANSACTION_ABORTED, TRANSACTION_COMMITTED, transactionStatusChanges } from '../redo/derived.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { parseXactRecord, twoPhaseFileBytes } from '../../postgres/xact-record.ts';
import type { XactEnd } from '../../postgres/xact-record.ts';
import { SLRU } from '../key.ts';
import { NO_CHANGES } from './change.ts';
import type { Change } from './change.ts';
import { replayedChanges } from './origins.ts';

export function transactionChanges(record: WalRecord, version: PgVersion): readonly Change[] {
  const parsed = parseXactRecord(record, version);
  if (parsed === undefined) return NO_CHANGES;
  if (parsed.kind !== 'prepare') return endChanges(parsed, record.originId);
  return [
    { kind: 'xids', xids: [parsed.xid, ...parsed.subxacts] },
    { kind: 'prepare', xid: parsed.xid, file: twoPhaseFileBytes(record) },
    ...replayedChanges(record.originId, parsed.originLsn),
  ];
}

function endChanges(end: XactEnd, originId: number): readonly Change[] {
  const xids = [end.xid, ...end.subxacts];
  const isCommit = end.kind === 'commit';
  const changes: Change[] = [{ kind: 'xids', xids }];
  if (isCommit) {
    const timeUs = end.originTimeUs === 0 ? end.timeUs : end.originTimeUs;
    changes.push({ kind: 'commit', timeUs: end.timeUs }, { kind: 'commit-timestamps', timeUs, origin: originId, xids });
  }
  for (const change of transactionStatusChanges(isCommit ? TRANSACTION_COMMITTED : TRANSACTION_ABORTED, xids)) {
    changes.push({ kind: 'change-slru-page', slru: SLRU.clog, change });
  }
  for (const relation of end.droppedRelations) changes.push({ kind: 'drop-relation', relation });
  if (end.prepared) changes.push({ kind: 'forget-prepared', xid: end.xid });
  if (end.originLsn !== undefined) changes.push(...replayedChanges(originId, end.originLsn));
  return changes;
}
