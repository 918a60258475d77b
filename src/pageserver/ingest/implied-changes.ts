/**
 * Decodes the changes that a record implies beyond its block references. This is a pure function of the record, with
 * one file per resource manager.
 *
 * Records of an extension's resource manager cannot be interpreted. They are accepted only if every block has a
 * full-page image to restore, so that at least the pages are correct.
 */

import { statisticsOfMessage } from '../../api/files/saved-statistics.ts';
import {
  RM_BRIN,
  RM_BTREE,
  RM_CLOG,
  RM_COMMIT_TS,
  RM_DBASE,
  RM_GENERIC,
  RM_GIN,
  RM_GIST,
  RM_HASH,
  RM_HEAP,
  RM_HEAP2,
  RM_LOGICALMSG,
  RM_MULTIXACT,
  RM_RELMAP,
  RM_REPLORIGIN,
  RM_SEQ,
  RM_SMGR,
  RM_SPGIST,
  RM_STANDBY,
  RM_TBLSPC,
  RM_XACT,
  RM_XLOG,
} from '../../postgres/rmgr.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { mainData } from '../../postgres/wal/record.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { NO_CHANGES } from './change.ts';
import type { Change } from './change.ts';
import { clogChanges, commitTsChanges } from './clog.ts';
import { databaseChanges, relationMapChanges } from './database.ts';
import { fileMessageChanges } from './decoding-files.ts';
import { heapChanges } from './heap.ts';
import { IngestError } from './ingest-error.ts';
import { multixactChanges } from './multixact.ts';
import { originChanges } from './origins.ts';
import { storageChanges } from './storage.ts';
import { transactionChanges } from './transaction.ts';
import { standbyChanges, xlogChanges } from './xlog.ts';

/**
 * Returns the changes that a WAL record implies beyond the blocks that it references. Throws IngestError if the record
 * cannot be interpreted.
 */
export function impliedChanges(record: WalRecord, version: PgVersion): readonly Change[] {
  switch (record.rmid) {
    case RM_HEAP:
    case RM_HEAP2:
      return heapChanges(record, version);
    case RM_XACT:
      return transactionChanges(record, version);
    case RM_XLOG:
      return xlogChanges(record, version);
    case RM_STANDBY:
      return standbyChanges(record);
    case RM_SMGR:
      return storageChanges(record);
    case RM_CLOG:
      return clogChanges(record, version);
    case RM_COMMIT_TS:
      return commitTsChanges(record, version);
    case RM_MULTIXACT:
      return multixactChanges(record, version);
    case RM_DBASE:
      return databaseChanges(record);
    case RM_RELMAP:
      return relationMapChanges(record);
    // WAL records of indexes and sequences reference every page that they change, so there are no other changes to
    // derive.
    case RM_BTREE:
    case RM_HASH:
    case RM_GIN:
    case RM_GIST:
    case RM_SEQ:
    case RM_SPGIST:
    case RM_BRIN:
    case RM_GENERIC:
      return NO_CHANGES;
    case RM_REPLORIGIN:
      return originChanges(record);
    case RM_LOGICALMSG: {
      // Only Strata's own messages imply changes. Other logical messages are meant for subscribers.
      const deflated = statisticsOfMessage(mainData(record));
      return deflated === undefined ? fileMessageChanges(record) : [{ kind: 'statistics', deflated }];
    }
    case RM_TBLSPC:
      throw new IngestError(record, 'tablespaces are not supported: all tables of a branch share one store');
    default:
      if (record.blocks.length > 0 && record.blocks.every((block) => block.hasImage && block.applyImage)) {
        return NO_CHANGES;
      }
      throw new IngestError(record, 'only the extension that wrote this record can interpret it');
  }
}
