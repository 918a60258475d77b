/** Finds the statement of docs/reference/sharding.md from which a difference follows. */
import type { Mode } from './adaptation.ts';
import type { Result } from './comparison.ts';

const IN_TURN = 'DDL, strong table locks and writes to reference tables run one transaction at a time';
const OUTDATED = 'such a transaction fails with 40001 if another has committed since its snapshot';
const WITHIN_SHARD = 'a SERIALIZABLE transaction that writes can use only one key';
const AFTER_DDL = 'a statement that waits for DDL can act as if it had begun afterwards, or fail with 40001';
const HOME_ONLY = 'system views show the home shard';

const TAKES_TURN = /^\s*(?:CREATE|ALTER|DROP|GRANT|REVOKE|TRUNCATE|LOCK)\b/i;
const WRITES = /\b(?:INSERT|UPDATE|DELETE)\b/i;

/** Differences that no rule below covers, by specification, mode and the first step that differs. */
const REVIEWED: readonly (readonly [RegExp, string])[] = [
  [/^partition-drop-index-locking \w+ s3getlocks$/, HOME_ONLY],
  [/^vacuum-no-cleanup-lock sharded vacuumer_pg_class_stats$/, HOME_ONLY],
  [/^read-only-anomaly-3 sharded s3r$/, WITHIN_SHARD],
  [/^matview-write-skew sharded /, WITHIN_SHARD],
  [/^insert-conflict-specconflict reference /, IN_TURN],
  [/^insert-conflict-do-update-4 reference delete2$/, 'a write to a reference table after a row lock can deadlock'],
];

export function reasonOf(specification: string, mode: Mode, result: Result): string | undefined {
  const { differences = [], whenDelayed } = result;
  const first = differences[0]!;
  if (differences.some(({ actual }) => /does not end|the copies differ/.test(actual))) return undefined;
  const inTurn = differences.filter(({ sql }) => TAKES_TURN.test(sql) || (mode === 'reference' && WRITES.test(sql)));
  if (inTurn.length > 0 && whenDelayed?.length === 0) return IN_TURN;
  if (/^(?:alter-table-4|vacuum-concurrent-drop)$/.test(specification) && whenDelayed?.length === 0) return AFTER_DDL;
  if (first.actual.startsWith('waits, ERROR 40001 could not route the statement')) return AFTER_DDL;
  if (inTurn.some(({ actual }) => actual.includes('40001 could not serialize access due to concurrent update')))
    return OUTDATED;
  if (first.actual.includes('ST-S020')) return WITHIN_SHARD;
  return REVIEWED.find(([pattern]) => pattern.test(`${specification} ${mode} ${first.step}`))?.[1];
}
