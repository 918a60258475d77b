/**
 * Thrown when a record cannot be replayed on a page: its type is unknown, it references unexpected blocks, or it does
 * not match the page. The cause is bad input (corrupt or unknown WAL, or a page from another history), not a bug in the
 * caller.
 */

import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';

export class RedoError extends Error {
  override name = 'RedoError';
  /** Name of the resource manager, as pg_waldump prints it. */
  readonly rmgr: string;
  /** The pg_waldump name of the record's type, or its info bits if the type is unknown. */
  readonly recordType: string;
  /** The start LSN of the WAL record that could not be replayed. */
  readonly lsn: Lsn;

  constructor(rmgr: string, recordType: string, lsn: Lsn, reason: string, options?: ErrorOptions) {
    super(`cannot replay ${rmgr}/${recordType} at ${formatLsn(lsn)}: ${reason}`, options);
    this.rmgr = rmgr;
    this.recordType = recordType;
    this.lsn = lsn;
  }
}
