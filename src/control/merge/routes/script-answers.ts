/** The API's representation of a merge request's attachments, and of the result of its script. */
import type { MergeAnswer, MergeRequest } from '../../../api/v2/merges.ts';
import type { RequestScript } from '../../../api/v2/rehearsal/scripts.ts';
import { formatLsn } from '../../../postgres/lsn.ts';
import type { Access } from '../../access/access.ts';
import type { Control } from '../../control.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import { type MergeRequestRow, proposalOf } from '../request-records.ts';
import { runOf, scriptOf, type ScriptRun, statementsOf } from '../scripts/script-records.ts';
import type { Rehearsed } from '../scripts/script-rehearsal.ts';
import { outsideScript } from '../scripts/outside-script.ts';
import type { Metadata } from '../../metadata/metadata.ts';
import * as shapes from '../../routes/shapes.ts';

const BEGINNING_LENGTH_MAX = 200;

/** Without `reader`, as in a list, the result has only a summary of the script. */
export function attachmentsOf(
  metadata: Metadata,
  row: MergeRequestRow,
  reader: Access | undefined,
): Pick<MergeRequest, 'script' | 'masking_rules'> {
  const seesText = reader?.mayOnProject('merge.request', row.project_id) === true;
  const rules = seesText ? proposalOf(metadata, row.id) : undefined;
  const [summary, run] = [scriptOf(row), runOf(row)];
  const script = summary && {
    ...{ sha256: summary.sha256, db_name: summary.database, role_name: summary.role },
    statement_count: summary.statementCount,
    ...(seesText && textOf(metadata, row, run)),
    ...(run && { run: runShape(run, reader?.mayOnProject('merge.approve', row.project_id) === true) }),
  };
  return { ...(script && { script }), ...(rules && { masking_rules: rules }) };
}

/** A script's result has the fields of a merge, of which the lists are empty. */
export function scriptAnswer(
  { operations }: Control,
  result: Pick<Rehearsed, 'baseLsn' | 'sourceLsn' | 'lsn'> & { readonly operationId?: string },
): MergeAnswer {
  return {
    ...{ base_lsn: result.baseLsn, source_lsn: formatLsn(result.sourceLsn), lsn: formatLsn(result.lsn) },
    ...{ schema_statements: [], tables: [], conflicts: [], conflict_count: 0, warnings: [], notes: [] },
    operations: operations.byIds(result.operationId === undefined ? [] : [result.operationId]).map(shapes.operation),
  };
}

function textOf(metadata: Metadata, row: MergeRequestRow, run?: ScriptRun): Pick<RequestScript, 'sql' | 'statements'> {
  const { appliedCount = 0, pending } = run ?? {};
  const [text, { steps, ...summary }] = [metadata.byId('merge_attachments', row.id)!.script_sql!, scriptOf(row)!];
  const statements = statementsOf(metadata, row);
  return {
    sql: steps === undefined ? text : outsideScript(statements, { ...summary, steps }),
    statements: statements.map(({ number, line, sql }) => ({
      ...{ number, line, sql: sql.slice(0, BEGINNING_LENGTH_MAX).toWellFormed() },
      status: number <= appliedCount ? 'applied' : number <= (pending?.last ?? 0) ? 'interrupted' : 'pending',
    })),
  };
}

function runShape({ startedAtMs, beforeLsn, appliedCount, pending, failure }: ScriptRun, seesError: boolean) {
  return {
    ...{ started_at: formatTimestampMs(startedAtMs), before_lsn: formatLsn(beforeLsn), applied_count: appliedCount },
    ...(pending && pending.xid === undefined && { interrupted_statement: pending.last }),
    ...(failure && { failed_statement: failure.number }),
    ...(failure && seesError && { error: failure.message }),
  };
}
