/** Imports the files in which releases before 0.5.0 stored the audit log and the usage of each control plane. */
import { existsSync, renameSync } from 'node:fs';
import { DatabaseSync } from 'node:sqlite';
import type { Logger } from '../../../base/log.ts';
import { addConsumption, storable } from '../audit-and-usage/writes.ts';
import type { Metadata, Row } from '../metadata.ts';
import { db, lit, queryBuilder } from '../query.ts';
import { SqliteStatements } from '../sqlite-statements.ts';

type FileEntry = Omit<Row<'audit_entries'>, 'id' | 'sequence' | 'kind' | 'user_id' | 'user_name' | 'count' | 'last_at'>;

const BATCH_SIZE = 500;
const fileDb = queryBuilder<{
  entries: FileEntry & { readonly id: number };
  consumption: Row<'consumption_periods'>;
  metered_wal: Row<'consumption_lsns'>;
  beginning: { at: number };
}>();

/** Each entry's new ID is derived from its time and its old ID, so a repeated import adds no duplicates. */
export function importAuditFile(path: string, metadata: Metadata, log: Logger): void {
  importSideFile(path, log, (file) => {
    const entries = fileDb.selectFrom('entries').selectAll().orderBy('id').limit(lit(BATCH_SIZE));
    for (
      let batch = file.all(entries);
      batch.length > 0;
      batch = file.all(entries.where('id', '>', batch.at(-1)!.id))
    ) {
      const rows = batch.map((entry) =>
        storable({
          ...entry,
          ...{ id: `${entry.at}-${entry.id}`, user_id: null, user_name: null, count: 1, last_at: entry.at },
          kind: [400, 403, 404].includes(entry.status) ? 'rejected' : 'change',
        }),
      );
      const insert = db.insertInto('audit_entries').values(rows);
      metadata.run(insert.onConflict((conflict) => conflict.column('id').doNothing()));
    }
  });
}

/** Adds the file's usage to the stored usage. Its time of creation marks it as imported, in the same transaction. */
export function importConsumptionFile(path: string, metadata: Metadata, log: Logger): void {
  importSideFile(path, log, (file) => {
    const [beginning] = file.all(fileDb.selectFrom('beginning').select('at'));
    const beginnings = db.selectFrom('consumption_beginnings').select('at');
    if (beginning === undefined || metadata.has(beginnings.where('at', '=', beginning.at))) return;
    const rows = file.all(fileDb.selectFrom('consumption').selectAll());
    const lsns = file.all(fileDb.selectFrom('metered_wal').selectAll());
    metadata.transaction(() => {
      metadata.insert('consumption_beginnings', beginning);
      addConsumption(metadata, rows, lsns);
    });
  });
}

/**
 * Passes a file to `importRows`, and then renames it to `<path>.imported`. Does nothing if there
 * is no such file. After a failure or a crash, the next start tries again, so `importRows` must be idempotent.
 */
function importSideFile(path: string, log: Logger, importRows: (file: SqliteStatements) => void): void {
  if (!existsSync(path)) return;
  try {
    const database = new DatabaseSync(path);
    try {
      importRows(new SqliteStatements(database));
    } finally {
      // Closing the database moves the contents of its -wal file into the file itself.
      database.close();
    }
    renameSync(path, `${path}.imported`);
    log.info({ path }, 'imported a file of an earlier release into the metadata database');
  } catch (error) {
    log.error({ err: error, path }, 'could not import a file of an earlier release; the next start will try again');
  }
}
