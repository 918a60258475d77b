/** Components that display a merge's result. A preview and a completed merge use the same ones. */
import type { MergeAnswer, WarningAnswer } from '../../api/v2/merges.ts';
import { countRows, type RowCounts } from '../../api/v2/client-helpers.ts';
import { CopyButton } from '../parts/command.tsx';
import { isAboutSchema } from './conflict.tsx';
import { items, useIsNew } from './new-items.ts';
import { NewTag } from './new-tag.tsx';
import { RowChanges } from './row-changes.tsx';

interface AnswerProps {
  readonly answer: MergeAnswer;
}

const WARNING_TAGS: Readonly<Record<string, string>> = {
  drop: 'Drop',
  delete: 'Data loss',
  rewrite: 'Rewrite',
  lock: 'Blocking',
  unverified: 'Unverified',
  access: 'No access',
};

/** Classifies a merge warning. An unknown kind, from a later release, counts as destructive. */
export function isDestructive({ kind }: WarningAnswer): boolean {
  return kind !== 'lock' && kind !== 'rewrite';
}

export function isEmpty(answer: MergeAnswer): boolean {
  const { schema_statements: statements, conflicts, resolved_conflicts: resolved = [], warnings } = answer;
  const hasRows = answer.tables.some((table) => countRows(table) > 0);
  return !hasRows && [statements, conflicts, resolved, warnings].every(({ length }) => length === 0);
}

export function Summary({ answer }: AnswerProps) {
  const sum = (field: keyof RowCounts) => answer.tables.reduce((rows, table) => rows + table[field], 0);
  const totals = [
    ['Warnings', answer.warnings.length, answer.warnings.some(isDestructive) ? 'bad' : 'changed'],
    ['Open conflicts', answer.conflict_count, 'bad'],
    ['DDL statements', answer.schema_statements.filter((each) => !isConnect(each)).length, ''],
    ['Rows inserted', sum('inserted_rows'), ''],
    ['Rows updated', sum('updated_rows'), ''],
    ['Rows deleted', sum('deleted_rows'), ''],
  ] as const;
  return (
    <section aria-label="Summary">
      <dl class="totals">
        {totals.map(([name, count, style]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd class={count === 0 ? 'quiet' : style}>{count.toLocaleString()}</dd>
          </div>
        ))}
      </dl>
    </section>
  );
}

export function Warnings({ answer }: AnswerProps) {
  if (answer.warnings.length === 0) return null;
  return (
    <section aria-labelledby="warnings">
      <h2 id="warnings">Warnings</h2>
      <WarningList answer={answer} warnings={answer.warnings} />
    </section>
  );
}

export function WarningList({ answer, warnings }: AnswerProps & { readonly warnings: readonly WarningAnswer[] }) {
  return (
    <ul class="warnings">
      {warnings
        .toSorted((a, b) => Number(isDestructive(b)) - Number(isDestructive(a)))
        .map((warning, index) => (
          <li key={index} class={isDestructive(warning) ? 'destructive' : ''}>
            <b>{WARNING_TAGS[warning.kind] ?? warning.kind}</b>
            <span class="sentence">
              {warning.message}
              {answer.db_name === undefined && warning.table_name !== undefined && ` (${warning.db_name})`}
              <NewTag of={[items.warning(warning)]} />
            </span>
          </li>
        ))}
    </ul>
  );
}

export function Changes({ answer }: AnswerProps) {
  const { schema_statements: statements, conflicts } = answer;
  const isNew = useIsNew();
  const lines = statements.map((each) => (isConnect(each) ? each : `${each.trim().replace(/;$/, '')};`));
  const script = lines.join('\n');
  const hasRows = answer.tables.some((table) => countRows(table) > 0);
  const note = (isListed: boolean, isComplete: boolean, none: string) =>
    isComplete ? (
      !isListed && <p class="quiet">{none}</p>
    ) : (
      <p class="quiet">{isListed ? 'More changes' : 'Changes'} may appear when the conflicts are resolved.</p>
    );
  return (
    <>
      <section aria-labelledby="schema-changes">
        <div class="toolbar">
          <h2 id="schema-changes">Schema changes</h2>
          <NewTag of={statements.map(items.statement)} />
          {script !== '' && answer.conflict_count === 0 && <CopyButton text={script} label="Copy SQL" />}
        </div>
        {script !== '' && (
          <pre tabIndex={0}>
            {lines.flatMap((line, at) => [isNew(items.statement(statements[at]!)) ? <mark>{line}</mark> : line, '\n'])}
          </pre>
        )}
        {note(script !== '', !conflicts.some(isAboutSchema), 'No schema changes.')}
      </section>
      <section aria-labelledby="row-changes">
        <h2 id="row-changes">Row changes</h2>
        <RowChanges answer={answer} />
        {note(hasRows, conflicts.length === 0, 'No row changes.')}
      </section>
    </>
  );
}

export function Notes({ answer: { notes, remaining = 0 } }: AnswerProps) {
  const all = remaining === 0 ? notes : [...notes, `Rows that differ from what the merge wrote: ${remaining}`];
  if (all.length === 0) return null;
  return (
    <section aria-labelledby="notes">
      <h2 id="notes">Notes</h2>
      <ul class="notes">
        {all.map((note, index) => (
          <li key={index}>
            {note}
            {notes.includes(note) && <NewTag of={[items.note(note)]} />}
          </li>
        ))}
      </ul>
    </section>
  );
}

/** With several databases, psql's `\connect` precedes the statements of each. */
function isConnect(statement: string): boolean {
  return statement.startsWith('\\');
}
