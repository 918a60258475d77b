/**
 * Returns the SQL with which a user can drop Strata's replication slots in a source. It needs no connection, so that
 * the status of a followed branch can always show it.
 */
import { literal } from '../../postgres/sql-text.ts';

export function removalSql(name: string): string {
  const slots = `FROM pg_replication_slots WHERE starts_with(slot_name, ${literal(name)})`;
  return `SELECT pg_drop_replication_slot(slot_name) ${slots};`;
}
