/** Thrown for corrupt or unexpected WAL. The message gives the position as X/Y, and `lsn` holds it as a number. */

import { formatLsn } from '../lsn.ts';
import type { Lsn } from '../lsn.ts';

export class WalError extends Error {
  override readonly name = 'WalError';
  readonly lsn: Lsn;

  constructor(lsn: Lsn, what: string) {
    super(`WAL at ${formatLsn(lsn)}: ${what}`);
    this.lsn = lsn;
  }
}
