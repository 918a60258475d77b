/** One conflict: its three versions side by side, and the ways to resolve it. */
import { useId, useState } from 'preact/hooks';
import { ABBREVIATION_MARK } from '../../api/merge/abbreviation-mark.ts';
import type { MergeConflictKind, MergeSide, Resolution } from '../../api/row-comparison.ts';
import type { ConflictAnswer } from '../../api/v2/merges.ts';
import { cellOf, differingColumns, parseRow } from './differences.ts';
import type { Review } from './merge-request.ts';
import { items } from './new-items.ts';
import { NewTag } from './new-tag.tsx';
import { Text, Value } from './value.tsx';

/** Default explanations by conflict kind. Conflicts of the other kinds always carry their own message. */
const EXPLANATIONS: Partial<Record<MergeConflictKind, string>> = {
  update_update: 'Both sides changed this value.',
  insert_exists: 'Both sides inserted a row with this key.',
  update_missing: 'Ours deleted this row, and theirs updated it.',
  delete_update: 'Ours updated this row, and theirs deleted it.',
};
const ABOUT_SCHEMA: ReadonlySet<MergeConflictKind> = new Set(['schema', 'column_missing', 'cast', 'unproven']);

export function explanationOf({ kind, message }: ConflictAnswer): string | undefined {
  return message ?? EXPLANATIONS[kind];
}

export function isAboutSchema({ kind }: Pick<ConflictAnswer, 'kind'>): boolean {
  return ABOUT_SCHEMA.has(kind);
}

/**
 * Returns the labels of a conflict's three versions. For an undo, the base is the state after the original merge, and
 * the incoming version is the state before it.
 */
export function versionNames({ source, target, isUndo }: Review): Record<'base' | MergeSide, string> {
  return isUndo
    ? { base: 'After the merge', ours: `${target.name} now (ours)`, theirs: 'Before the merge (theirs)' }
    : { base: 'Merge base', ours: `${target.name} (ours)`, theirs: `${source.name} (theirs)` };
}

interface ConflictProps {
  readonly review: Review;
  readonly conflict: ConflictAnswer;
  readonly tableName: string;
  readonly resolution: Resolution | undefined;
  /**
   * True if the conflict is resolved by the user's general preference for the source or the target, not by a choice of
   * its own.
   */
  readonly isPreferred: boolean;
  /** True if no merge preview has applied this conflict's resolution yet. */
  readonly isPending: boolean;
  /** The description of the column rule that has resolved the conflict, if any. */
  readonly rule: string | undefined;
  /** The error about the conflict's custom value, if it is invalid. */
  readonly error: string | undefined;
  readonly onResolve: (resolution: Resolution | null) => void;
}

export function Conflict(props: ConflictProps) {
  const { review, conflict, tableName, resolution, isPreferred, isPending, rule, error, onResolve } = props;
  const group = useId();
  const { kind, key = {}, column } = conflict;
  const message = explanationOf(conflict);
  const sides = rule === undefined ? conflict.sides : [];
  const isOpen = resolution === undefined && rule === undefined;
  const names = versionNames(review);
  const taken = resolution !== undefined && 'take' in resolution ? resolution.take : undefined;
  const value = resolution !== undefined && 'value' in resolution ? resolution.value : undefined;
  const verdict = isPending ? 'Not yet applied:' : 'Resolved with';
  const hasVersions = [conflict.base, conflict.ours, conflict.theirs].some((each) => each !== undefined);
  const version = (side: 'base' | MergeSide) => {
    const content = hasVersions && <Version conflict={conflict} side={side} />;
    if (side !== 'base' && sides.includes(side)) {
      return (
        <label class="version">
          <span>
            <input type="radio" name={group} checked={taken === side} onClick={() => onResolve({ take: side })} />{' '}
            {names[side]}
          </span>
          {content}
        </label>
      );
    }
    return (
      hasVersions && (
        <div class="version fixed">
          <span class="quiet">{names[side]}</span>
          {content}
        </div>
      )
    );
  };
  return (
    <fieldset class={isOpen || error !== undefined ? 'conflict' : `conflict ${isPending ? 'pending' : 'resolved'}`}>
      <legend>
        {column !== undefined && `${column} of `}
        {tableName}
        {Object.entries(key).map(([name, cell]) => [`, ${name} = `, <Text value={cell ?? 'NULL'} />])}
        <NewTag of={[items.conflict(conflict)]} />
      </legend>
      {message !== undefined && <p class="sentence">{message}</p>}
      <div class="versions">
        {version('base')}
        {version('ours')}
        {version('theirs')}
      </div>
      <div class="buttons">
        {kind === 'update_update' && column !== undefined && rule === undefined && (
          <CustomValue {...{ column, value, error, onResolve }} />
        )}
        <span class="verdict">
          {isOpen && (sides.length === 0 ? 'Choosing a side cannot resolve this' : 'Unresolved')}
          {rule !== undefined && `Resolved by the rule: ${rule}`}
          {taken !== undefined && `${verdict} ${taken}${isPreferred ? ', like all remaining conflicts' : ''}`}
          {value !== undefined && (
            <>
              {verdict} <Value value={value} />
            </>
          )}
        </span>
        {sides.length > 0 && (
          <button
            type="button"
            class="small"
            disabled={resolution === undefined || isPreferred}
            onClick={() => onResolve(null)}
          >
            Clear
          </button>
        )}
      </div>
    </fieldset>
  );
}

/**
 * Shows the base, source or target version of a conflict. If the conflict concerns an entire row and not one column,
 * shows only the columns in which the versions differ, if there are any.
 */
function Version({ conflict, side }: { readonly conflict: ConflictAnswer; readonly side: 'base' | MergeSide }) {
  const text = conflict[side];
  if (text === undefined) return <i class="quiet">{isAboutSchema(conflict) ? 'not present' : 'no row'}</i>;
  const other = side === 'base' ? undefined : (conflict[side === 'ours' ? 'theirs' : 'ours'] ?? conflict.base);
  const row = conflict.column === undefined && !isAboutSchema(conflict) ? parseRow(text) : undefined;
  if (row === undefined) return <Value value={text} other={other} />;
  const versions = [conflict.base, conflict.ours, conflict.theirs].map(parseRow).filter((each) => each !== undefined);
  const differing = differingColumns(versions);
  const otherRow = parseRow(other);
  return (
    <span class="cells">
      {Object.entries(row)
        .filter(([name]) => differing.length === 0 || differing.includes(name))
        .map(([name, value]) => (
          <span key={name}>
            <span class="quiet">{name}:</span> <Value value={value} other={cellOf(otherRow, name)} />
          </span>
        ))}
    </span>
  );
}

interface CustomValueProps extends Pick<ConflictProps, 'error' | 'onResolve'> {
  readonly column: string;
  readonly value: string | null | undefined;
}

function CustomValue({ column, value, error, onResolve }: CustomValueProps) {
  const errorId = useId();
  const [draft, setDraft] = useState(value == null || ABBREVIATION_MARK.test(value) ? '' : value);
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        onResolve({ value: draft });
      }}
    >
      <input
        aria-label={`Custom value for ${column}`}
        aria-invalid={error !== undefined}
        aria-describedby={error === undefined ? undefined : errorId}
        placeholder="Custom value"
        autocomplete="off"
        spellcheck={false}
        value={draft}
        onInput={(event) => setDraft(event.currentTarget.value)}
      />
      <button type="submit" class="small">
        Use value
      </button>
      <button type="button" class="small" onClick={() => onResolve({ value: null })}>
        Use NULL
      </button>
      {error !== undefined && (
        <p id={errorId} class="field-error" role="alert">
          {error}
        </p>
      )}
    </form>
  );
}
