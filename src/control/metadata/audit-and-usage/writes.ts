/** Writes to the audit log and the consumption history, for their stores and for the import of their former files. */
import { sql } from 'kysely';
import type { Metadata, Row } from '../metadata.ts';
import { db } from '../query.ts';

type ConsumptionRow = Row<'consumption_periods'>;
type MeteredLsn = Row<'consumption_lsns'>;

const ROWS_PER_STATEMENT = 300;

export function storable<Entry extends Partial<Row<'audit_entries'>>>(entry: Entry): Entry {
  return Object.fromEntries(Object.entries(entry).map(([name, value]) => [name, printable(value)])) as Entry;
}

/** Replaces the control characters that a client can put in a text. Postgres rejects NUL, and terminals obey others. */
export function printable(value: unknown): unknown {
  return typeof value === 'string' ? value.replace(/(?!\n)\p{Cc}/gu, '\uFFFD').toWellFormed() : value;
}

/**
 * Adds the usage in `rows` to the stored usage. All figures are summed, except the storage size, for which the greater
 * value is taken. Also advances the stored LSNs, up to which WAL has been metered.
 */
export function addConsumption(metadata: Metadata, rows: readonly ConsumptionRow[], lsns: readonly MeteredLsn[]): void {
  const sum = (column: keyof ConsumptionRow) =>
    sql<number>`${sql.ref(`consumption_periods.${column}`)} + ${sql.ref(`excluded.${column}`)}`;
  const greatest = (table: string, column: string) => {
    const [known, added] = [sql.ref(`${table}.${column}`), sql.ref(`excluded.${column}`)];
    return sql<number>`case when ${known} > ${added} then ${known} else ${added} end`;
  };
  for (const some of chunksOf(rows)) {
    metadata.run(
      db
        .insertInto('consumption_periods')
        .values(some)
        .onConflict((conflict) =>
          conflict.columns(['project_id', 'unit', 'start', 'branch_id']).doUpdateSet({
            active_ms: sum('active_ms'),
            compute_ms: sum('compute_ms'),
            written_bytes: sum('written_bytes'),
            stored_byte_hours: sum('stored_byte_hours'),
            stored_bytes: greatest('consumption_periods', 'stored_bytes'),
          }),
        ),
    );
  }
  for (const some of chunksOf(lsns)) {
    const lsn = greatest('consumption_lsns', 'lsn');
    const insert = db.insertInto('consumption_lsns').values(some);
    metadata.run(insert.onConflict((conflict) => conflict.column('timeline_id').doUpdateSet({ lsn })));
  }
}

export function* chunksOf<Item>(items: readonly Item[]): Generator<Item[]> {
  for (let first = 0; first < items.length; first += ROWS_PER_STATEMENT) {
    yield items.slice(first, first + ROWS_PER_STATEMENT);
  }
}
