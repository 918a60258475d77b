/** Checks and stores what the author attaches to a merge request: a script, and masking rules for new columns. */
import { hash } from 'node:crypto';
import { parseRules } from '../../../api/masks/rules-document.ts';
import type { RulesDocument } from '../../../api/masks/rules-document.ts';
import type { ScriptStatement } from '../../../api/scripts/script-runner.ts';
import type { RequestAttachments } from '../../../api/v2/merges.ts';
import type { ScriptInput } from '../../../api/v2/rehearsal/scripts.ts';
import { StrataError } from '../../../base/errors.ts';
import type { MergedPair } from '../../branches/merge-records.ts';
import { refusalsOf, requireAllowed } from '../../core/branch-traits.ts';
import type { Metadata } from '../../metadata/metadata.ts';
import { db } from '../../metadata/query.ts';
import type { MergeParts } from '../merge-parts.ts';
import { type MergeRequestRow, voidReviews } from '../request-records.ts';
import { partialRunOf, scriptOf, type ScriptSummary, statementsOf } from './script-records.ts';
import { normalizeScript, splitScript } from './script-text.ts';

export function rejectsScripts(metadata: Metadata, { source, branch }: MergedPair): boolean {
  return (refusalsOf(metadata, branch).script_target ?? refusalsOf(metadata, source).script_source) !== undefined;
}

/** Throws if a request between the two branches cannot have a script. */
export function checkScriptTarget(metadata: Metadata, { source, branch }: MergedPair): void {
  requireAllowed(metadata, branch, 'script_target');
  requireAllowed(metadata, source, 'script_source');
}

/** Replaces the given attachments, and voids the request's reviews. Call it in a transaction. */
export function attach(parts: MergeParts, request: MergeRequestRow, asked: RequestAttachments): void {
  const { metadata } = parts.context;
  const { script, masking_rules: rules } = asked;
  if (script === undefined && rules === undefined) return;
  const { id } = request;
  const stored = { id, script_sql: null, masking_rules: null, ...metadata.byId('merge_attachments', id) };
  const change = { revision: request.revision + 1, script: request.script, script_run: request.script_run };
  if (rules !== undefined) stored.masking_rules = rules && JSON.stringify(checkedProposal(rules));
  if (script !== undefined) {
    const sql = script && normalizeScript(script.sql);
    const statements = sql === null ? [] : splitScript(sql);
    const summary = script && {
      ...{ sha256: hash('sha256', sql!), statementCount: statements.length },
      ...sessionOf(parts, request, script),
    };
    requireAppliedPart(metadata, request, statements, summary);
    stored.script_sql = sql;
    change.script = summary && JSON.stringify(summary);
    if (partialRunOf(request) === undefined) change.script_run = null;
  }
  metadata.run(db.deleteFrom('merge_attachments').where('id', '=', id), id);
  metadata.insert('merge_attachments', stored);
  metadata.run(db.updateTable('merge_requests').set(change).where('id', '=', id), id);
  voidReviews(metadata, id);
}

/** Chooses the database and the role. They are looked up in the source, because the author may not see the target. */
function sessionOf({ catalog }: MergeParts, request: MergeRequestRow, asked: ScriptInput) {
  const { source_branch_id: sourceId } = request;
  const earlier = scriptOf(request);
  const names = catalog.databases(sourceId).map(({ name }) => name);
  const wanted = asked.db_name ?? earlier?.database ?? (names.length === 1 ? names[0] : undefined);
  if (wanted === undefined) {
    const next = `specify one of ${names.join(', ')} with --database (db_name)`;
    throw new StrataError('bad-request', `a script runs in one database: ${next}`);
  }
  const { name: database, owner_name: owner } = catalog.database(sourceId, wanted);
  return { database, role: asked.role_name ?? (earlier?.database === database ? earlier.role : owner) };
}

/** Throws unless the new script begins with the statements that have already run on the target. */
function requireAppliedPart(
  metadata: Metadata,
  request: MergeRequestRow,
  statements: readonly ScriptStatement[],
  summary: ScriptSummary | null,
): void {
  const run = partialRunOf(request);
  if (run === undefined) return;
  const count = run.pending?.last ?? run.appliedCount;
  const isKept = ({ sql, copyData }: ScriptStatement, at: number): boolean =>
    statements[at]?.sql === sql && statements[at].copyData === copyData;
  const isSameDatabase = summary?.database === scriptOf(request)!.database;
  if (isSameDatabase && statementsOf(metadata, request).slice(0, count).every(isKept)) return;
  throw new StrataError(
    'conflict',
    `the script of merge request ${request.number} has already run up to statement ${count}: ` +
      'keep that part and the database, and change only the later statements',
  );
}

function checkedProposal(document: RulesDocument): RulesDocument {
  const { databases } = parseRules(document);
  for (const { name, largeObjects, comments, defaults, reviewedObjects = [], filters = [] } of databases) {
    if (![largeObjects, comments, defaults].includes('keep') && reviewedObjects.length + filters.length === 0) continue;
    const next = `keep only the key "tables" of database ${name}`;
    throw new StrataError('bad-request', `a merge request can propose only rules for tables and columns: ${next}`);
  }
  return document;
}
