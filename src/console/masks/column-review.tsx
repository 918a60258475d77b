/** Steps through the columns of a draft. It shows one column's rule and preview, beside a page of the list. */
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import type { Risk } from '../../api/masks/suggestions.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { Choice, TextField } from '../parts/field.tsx';
import { Empty, Failure } from '../parts/notice.tsx';
import { RuleField } from './rule-field.tsx';
import { RulePreview } from './rule-preview.tsx';
import type { ReviewedColumn, RulesReview } from './rules-review.ts';

const PAGE_LENGTH = 12;
const FILTERS = { doubtful: 'Marked for review', kept: 'Kept, fully or in part', masked: 'Masked', all: 'All columns' };
type Filter = keyof typeof FILTERS;
const RISK_TEXTS: Readonly<Record<Risk, string>> = {
  exposure: 'Personal data may be copied',
  copy: 'The copy may fail',
  application: 'The application may not work',
};

interface ColumnReviewProps {
  readonly source: Branch;
  readonly review: RulesReview;
  /** A column to show, whatever the filter. Each new object is a new request. */
  readonly wanted: { readonly column: ReviewedColumn } | undefined;
  readonly onChange: () => void;
}

export function ColumnReview({ source, review, wanted, onChange }: ColumnReviewProps) {
  const [query, setQuery] = useState(() => ({
    filter: (review.doubtful.length > 0 ? 'doubtful' : 'all') as Filter,
    search: '',
  }));
  // The list changes only with the query, so that a column stays in its place after an edit.
  const listed = useMemo(() => listColumns(review, query.filter, query.search), [review, query]);
  const [chosen, setChosen] = useState<ReviewedColumn>();
  const heading = useRef<HTMLHeadingElement>(null);
  const show = (column: ReviewedColumn | undefined) => {
    setChosen(column);
    heading.current?.focus();
  };
  useEffect(() => {
    if (wanted === undefined) return;
    setQuery({ filter: 'all', search: '' });
    show(wanted.column);
  }, [wanted]);
  const index = Math.max(0, listed.indexOf(chosen!));
  const column = listed[index];
  const next = () => {
    if (index + 1 < listed.length) setChosen(listed[index + 1]);
    else if (query.filter === 'doubtful' && query.search === '' && review.doubtful.length > 0) setQuery({ ...query });
  };
  const first = index - (index % PAGE_LENGTH);
  const hasDatabases = review.columns.at(0)?.table.database !== review.columns.at(-1)?.table.database;
  const nameOf = ({ table, path }: ReviewedColumn) => (hasDatabases ? `${table.database}: ${path}` : path);
  return (
    <>
      <div class="toolbar">
        <Choice
          label="Show"
          value={query.filter}
          options={Object.entries(FILTERS)}
          onChange={(filter) => setQuery({ ...query, filter: filter as Filter })}
        />
        <TextField label="Search columns" value={query.search} onChange={(search) => setQuery({ ...query, search })} />
      </div>
      {column === undefined ? (
        <Empty>No columns match. Change the search, or show all columns.</Empty>
      ) : (
        <div class="column-review">
          <section aria-label="Column">
            <h2 ref={heading} tabIndex={-1} aria-live="polite">
              {nameOf(column)} <code class="quiet">{column.type}</code>
            </h2>
            <ColumnRule
              {...{ source, review, column, onChange }}
              onPrevious={() => setChosen(listed[Math.max(0, index - 1)])}
              onNext={next}
            />
          </section>
          <section aria-label="List of columns">
            <ul>
              {listed.slice(first, first + PAGE_LENGTH).map((each) => (
                <li key={nameOf(each)} class={each === column ? 'name selected' : 'name'}>
                  <button type="button" class="link" aria-pressed={each === column} onClick={() => show(each)}>
                    {nameOf(each)}
                  </button>
                  {review.doubtOf(each) !== undefined && <span class="tag marked">review</span>}
                  <code>{review.ruleOf(each)}</code>
                </li>
              ))}
            </ul>
            <div class="buttons">
              <span class="quiet fill">
                Column {(index + 1).toLocaleString()} of {listed.length.toLocaleString()}
              </span>
              {listed.length > PAGE_LENGTH && (
                <>
                  <button
                    type="button"
                    class="small"
                    onClick={() => setChosen(listed[Math.max(0, first - PAGE_LENGTH)])}
                  >
                    Previous page
                  </button>
                  <button type="button" class="small" onClick={() => setChosen(listed[first + PAGE_LENGTH] ?? column)}>
                    Next page
                  </button>
                </>
              )}
            </div>
          </section>
        </div>
      )}
    </>
  );
}

interface ColumnRuleProps extends Omit<ColumnReviewProps, 'wanted'> {
  readonly column: ReviewedColumn;
  readonly onPrevious: () => void;
  readonly onNext: () => void;
}

/** It stays mounted from one column to the next, so that its buttons keep the keyboard's focus. */
function ColumnRule({ source, review, column, onChange, onPrevious, onNext }: ColumnRuleProps) {
  const [last, setLast] = useState<{
    readonly column: ReviewedColumn;
    readonly text?: string;
    readonly error?: unknown;
  }>();
  const own = last?.column === column ? last : undefined;
  const error = own?.error;
  const { table, risk, note = table.note } = column;
  const [isEmpty, doubt] = [review.isEmpty(table), review.doubtOf(column)];
  const edit = (change: () => void, typed?: string) => {
    try {
      change();
      setLast({ column, text: typed });
      onChange();
    } catch (thrown) {
      setLast({ column, text: typed, error: thrown });
    }
  };
  const accept = () => {
    edit(() => review.accept(column));
    onNext();
  };
  return (
    <>
      <div class="reason">
        {doubt === undefined ? (
          <p class="quiet">{note ?? 'This rule is not marked for review.'}</p>
        ) : (
          <p class="caution">
            <b>{RISK_TEXTS[risk]}:</b> {doubt}
          </p>
        )}
      </div>
      {!isEmpty && (
        <RuleField
          text={own?.text ?? review.ruleOf(column)}
          isTyped={own?.text !== undefined}
          onChoose={(word) => edit(() => review.setRule(column, word))}
          onType={(typed) => edit(() => review.setRule(column, typed), typed)}
        />
      )}
      {error !== undefined && (
        <Failure error={`${(error as Error).message}\nThe rule is still ${review.ruleOf(column)}.`} />
      )}
      <div class="buttons">
        <button type="button" class="primary" disabled={error !== undefined} onClick={accept}>
          Accept and continue
        </button>
        <button type="button" onClick={onNext}>
          Skip
        </button>
        <button type="button" onClick={onPrevious}>
          Back
        </button>
        <label class="check">
          <input type="checkbox" checked={isEmpty} onChange={() => edit(() => review.setEmpty(table, !isEmpty))} /> Copy
          no rows of {table.name}
        </label>
      </div>
      {!isEmpty && <RulePreview {...{ source, review, column }} />}
    </>
  );
}

function listColumns(review: RulesReview, filter: Filter, search: string): readonly ReviewedColumn[] {
  const wanted = search.trim().toLowerCase();
  const matches = (column: ReviewedColumn): boolean => {
    if (!column.path.toLowerCase().includes(wanted)) return false;
    if (filter === 'kept') return /\bkeep\b/i.test(review.ruleOf(column));
    return filter !== 'masked' || review.ruleOf(column) !== 'keep';
  };
  return (filter === 'doubtful' ? review.doubtful : review.columns).filter(matches);
}
