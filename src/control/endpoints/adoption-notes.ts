/** Adds the notes from an imported cluster's first start (its adoption) to the import's metadata row (imports.ts). */
import type { AdoptionReport } from '../../api/control.ts';
import type { ControlContext } from '../core/context.ts';
import { db } from '../metadata/query.ts';

/**
 * Marks the import as finished and adds the report's notes. Call it in the transaction that completes the compute's
 * start.
 */
export function noteAdoption(context: ControlContext, branchId: string, report: AdoptionReport): void {
  const { metadata, now } = context;
  const row = metadata.get(db.selectFrom('imports').selectAll().where('branch_id', '=', branchId));
  if (row?.state !== 'starting') return;
  const notes = [...(JSON.parse(row.notes) as string[]), ...report.notes];
  const change = { state: 'finished', error: null, notes: JSON.stringify(notes), updated_at: now() } as const;
  metadata.run(db.updateTable('imports').set(change).where('id', '=', row.id));
}
