/** The rows that a source has written after a cutover, and that the branch therefore lacks. */
import type { Static } from 'typebox';
import { described, enumOf, list, map, nullable, record } from '../json-schema.ts';
import { count, flag, text, time } from '../values.ts';

export const WATCH_SECONDS_DEFAULT = 3600;
export const WATCH_SECONDS_MAX = 7 * 86_400;
/** Beyond these limits, writes are only counted. A larger row is reported without its values. */
export const LATE_WRITES_MAX = 10_000;
export const LATE_BYTES_MAX = 4 * 1024 ** 2;
export const LATE_ROW_BYTES_MAX = 256 * 1024;

const CHANGES_SHOWN = 8;

const row = map(nullable(text));

export const lateWrite = record(
  { committed_at: time, xid: count, table: text, operation: enumOf('insert', 'update', 'delete', 'truncate') },
  {
    row: described(row, 'The new values as text, by column'),
    old_row: described(row, 'The previous key or values of a deleted row, or of one whose key has changed'),
    location: described(text, "Physical method only: the row's ctid in the source"),
  },
);
export type LateWrite = Static<typeof lateWrite>;

export const cutoverWatch = record(
  {
    until: time,
    is_active: described(flag, "True while Strata reads the source's slot"),
    is_dismissed: described(flag, 'True once an admin has ended the watch, which ends its warnings'),
    late_write_count: count,
    tables: list(record({ table: text, late_write_count: count })),
    other_changes: described(list(text), 'The schemas, sequences, large objects and unlogged tables that have changed'),
  },
  { error: described(text, 'Why the last read has failed. Later writes are unknown.') },
);
export type CutoverWatch = Static<typeof cutoverWatch>;

/** Returns one line, such as `2027-01-02T03:04:05.678Z insert public.t {"id":"1"}`. */
export function describeLateWrite(write: LateWrite): string {
  const { committed_at: at, operation, table, row: values, old_row: old, location } = write;
  const rows = [old, values].flatMap((each) => (each ? JSON.stringify(each) : [])).join(' to ');
  return [at, operation, table, rows || (location && `at ctid ${location}`)].filter(Boolean).join(' ');
}

/** Returns true if the branch lacks a change of the source, or may lack one. */
export function hasFindings(watch: CutoverWatch): boolean {
  return watch.late_write_count > 0 || watch.other_changes.length > 0 || watch.error !== undefined;
}

export function describeWatch({ late_write_count: total, tables, error, ...watch }: CutoverWatch): string {
  const where = tables.map(({ table, late_write_count: each }) => `${table}: ${each}`).join(', ');
  const writes = `${total} ${total === 1 ? 'write' : 'writes'} that the branch lacks${where && ` (${where})`}`;
  const changes = watch.other_changes;
  const more = changes.length > CHANGES_SHOWN ? ` and ${changes.length - CHANGES_SHOWN} more` : '';
  const found = [
    ...(total > 0 ? [`had ${writes}`] : []),
    ...(changes.length > 0 ? [`changed ${changes.slice(0, CHANGES_SHOWN).join(', ')}${more}`] : []),
  ].join(', and has ');
  return [
    found === '' ? 'no write was found after the cutover' : `after the cutover, the source has ${found}`,
    ...(watch.is_active ? [`watching the source until ${watch.until}`] : []),
    ...(error === undefined ? [] : [`could not read the source: ${error}`]),
  ].join('; ');
}
