/** Decides which locks of a recording matter most. This file builds no schemas, so the CLI and the console load it. */
import type { RecordedStatement, Recording, TableLock } from './recordings.ts';

export interface StatementLock {
  readonly statement: RecordedStatement;
  readonly lock: TableLock;
}

/** Reading a smaller table takes a few milliseconds. */
const LARGE_BYTES_MIN = 1024 * 1024;

/** Returns true if the time to read a table on the branch says little about production. */
export function isUndersized(bytes: number, productionBytes = 0): boolean {
  return productionBytes >= LARGE_BYTES_MIN && bytes < productionBytes / 2;
}

/** Returns the locks under which an undersized table was scanned or rewritten, the largest in production first. */
export function underestimatedLocks({ statements }: Pick<Recording, 'statements'>): StatementLock[] {
  const locks = new Map<string, TableLock>();
  const found = statements.flatMap((statement) => {
    const keyOf = (table: string) => `${statement.session} ${table}`;
    for (const lock of statement.locks.toReversed()) locks.set(keyOf(lock.table), lock);
    return [...statement.rewrites, ...statement.scans].flatMap((table) => {
      const lock = locks.get(keyOf(table));
      const real = lock?.production_live_bytes ?? lock?.production_bytes;
      return lock !== undefined && isUndersized(lock.table_bytes, real) ? { statement, lock } : [];
    });
  });
  return found.sort((a, b) => b.lock.production_bytes! - a.lock.production_bytes!);
}

export function longestLock({ statements, longest_lock_ms: longestMs }: Recording): StatementLock | undefined {
  const statement = statements.find(({ locks }) => locks[0]?.held_ms === longestMs);
  return statement && { statement, lock: statement.locks[0]! };
}

/** Returns the lock that probably lasts longest in production. */
export function worstLock(recording: Recording): StatementLock | undefined {
  const [longest, [largest]] = [longestLock(recording), underestimatedLocks(recording)];
  if (longest === undefined || largest === undefined) return longest;
  const { rewrites, scans } = longest.statement;
  const readBytes = [...rewrites, ...scans].includes(longest.lock.table) ? longest.lock.table_bytes : 0;
  return readBytes > largest.lock.production_bytes! ? longest : largest;
}
