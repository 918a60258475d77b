/** Imports `audit.db`, the file in which releases before 0.5.0 stored the audit log of each control plane. */
import { type AuditRow, storable } from '../../core/audit-log.ts';
import type { ControlContext } from '../../core/context.ts';
import { importSideFile } from '../../core/side-file.ts';
import { db, lit, queryBuilder } from '../query.ts';

type FileEntry = Omit<AuditRow, 'id' | 'sequence' | 'kind' | 'user_id' | 'user_name' | 'count' | 'last_at'>;

const BATCH_SIZE = 500;
const fileDb = queryBuilder<{ entries: FileEntry & { readonly id: number } }>();

/**
 * Imports an earlier release's audit log file into the metadata database. Each entry's new ID is derived from its time
 * and its old ID, so repeating the import after a crash adds no duplicates.
 */
export function importAuditFile(path: string, { metadata, log }: ControlContext): void {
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
