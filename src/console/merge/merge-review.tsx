/** Shows the preview of a merge, and merges exactly the source state of that preview. */
import { useEffect, useRef, useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import { allows } from '../../api/v2/client-helpers.ts';
import type { MergeAnswer, ReviewAnswer } from '../../api/v2/merges.ts';
import { formatCount } from '../../base/format.ts';
import { ApiError, useApi } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { Choice } from '../parts/field.tsx';
import { Empty, Failure } from '../parts/notice.tsx';
import { useRestrictedRows } from '../parts/restricted-rows.tsx';
import { Changes, isDestructive, isEmpty, Notes, Summary, WarningList, Warnings } from './changes.tsx';
import { Conflicts } from './conflicts.tsx';
import { FastForwardNotice, FastForwardOffer } from './fast-forward.tsx';
import { commandOf, type Consent, mergeAsShown, type Review } from './merge-request.ts';
import { IsNew, type NewItems, useNewItems } from './new-items.ts';
import { type Preview, usePreview } from './preview.ts';

interface ReviewProps {
  readonly review: Review;
}

export function MergeReview({ review }: ReviewProps) {
  const preview = usePreview(review);
  const [isMerging, setIsMerging] = useState(false);
  const [result, setResult] = useState<MergeAnswer>();
  const { answer, choices, error, failure, sourceChange } = preview;
  const newItems = useNewItems(review, answer, sourceChange !== undefined || failure !== undefined);
  if (result !== undefined) return <Completed review={review} answer={result} />;
  const { source, target, isUndo } = review;
  const merge = async (shown: MergeAnswer, consent: Consent) => {
    setIsMerging(true);
    try {
      setResult(await mergeAsShown(review, choices, shown, consent));
    } catch (thrown) {
      preview.refresh(thrown);
    }
    setIsMerging(false);
  };
  const isFastForward = choices.isFastForward === true || answer?.fast_forward === true;
  const isOffered = [answer, ...[error, failure].map((each) => each instanceof ApiError && each.answer)].some(
    (each) => (each as Partial<MergeAnswer> | undefined)?.can_fast_forward === true,
  );
  return (
    <>
      <fieldset class="findings" disabled={isMerging}>
        {isFastForward ? (
          <FastForwardNotice review={review} onCancel={() => preview.choose({ isFastForward: false })} />
        ) : (
          <>
            <p class="quiet">
              {isUndo
                ? `Reverts what that merge changed in ${target.name}. Later changes in ${target.name} are kept.`
                : `Applies the changes of ${source.name} to ${target.name} atomically. ` +
                  `Changes made only in ${target.name} are kept.`}
            </p>
            <DatabaseChoice {...{ review, preview }} />
            {isOffered && <FastForwardOffer review={review} onAccept={() => preview.choose({ isFastForward: true })} />}
          </>
        )}
        {answer === undefined && preview.isLoading && (
          <Empty>
            Running the {isUndo ? 'undo' : 'merge'} on a copy of {target.name}. No clients are blocked.
          </Empty>
        )}
        {answer !== undefined && (
          <IsNew.Provider value={newItems.isNew}>
            {isEmpty(answer) && <Empty>{describeEmpty(review, answer)}</Empty>}
            {hasDetails(answer) && <Summary answer={answer} />}
            <Warnings answer={answer} />
            <Notes answer={answer} />
            <Conflicts {...{ review, preview, answer }} />
            {hasDetails(answer) && <Changes answer={answer} />}
            <Command words={commandOf(review, choices, answer)} />
          </IsNew.Provider>
        )}
      </fieldset>
      <Actions {...{ review, preview, newItems, isMerging }} onMerge={merge} />
    </>
  );
}

/**
 * Returns the message to show for a merge that has nothing to apply. If the result has notes about changes that were
 * left out, the message refers the user to them.
 */
function describeEmpty({ source, target, isUndo }: Review, { notes }: MergeAnswer): string {
  if (notes.length > 0) return `No schema or row changes would be applied to ${target.name}. See the notes.`;
  return isUndo
    ? `No changes from the merge remain in ${target.name}.`
    : `${target.name} already has all changes from ${source.name}.`;
}

/** Returns true if the merge result has statements or rows to show. A fast-forward's result never has any. */
function hasDetails(answer: MergeAnswer): boolean {
  return answer.fast_forward !== true && !isEmpty(answer);
}

function DatabaseChoice({ review, preview }: ReviewProps & { readonly preview: Preview }) {
  const { data } = useApi('GET /projects/:project/branches/:branch/databases', {
    project: review.projectId,
    branch: review.target.id,
  });
  if (data === undefined || data.databases.length < 2) return null;
  return (
    <Choice
      label="Database"
      value={preview.choices.database ?? ''}
      options={[['', 'All databases'], ...data.databases.map(({ name }) => [name, name] as const)]}
      onChange={(name) => preview.choose({ database: name === '' ? undefined : name, rules: {}, prefer: undefined })}
    />
  );
}

interface ActionsProps extends ReviewProps {
  readonly preview: Preview;
  readonly newItems: NewItems;
  readonly isMerging: boolean;
  /**
   * Runs the merge and never rejects. The dialog must also close after a failure, because its warnings are then
   * outdated.
   */
  readonly onMerge: (shown: MergeAnswer, consent: Consent) => Promise<void>;
}

/** The action bar, which stays visible at the bottom of the window. */
function Actions({ review, preview, newItems, isMerging, onMerge }: ActionsProps) {
  const [confirmed, setConfirmed] = useState<ReviewAnswer>();
  const { answer, error, failure, invalid, isLoading, sourceChange } = preview;
  const { source, target, isUndo, request } = review;
  const isFastForward = answer?.fast_forward === true;
  const mergeVerb = request === undefined ? 'Merge' : 'Approve and merge';
  const verb = isUndo ? 'Undo merge' : preview.choices.isFastForward ? 'Fast-forward' : mergeVerb;
  const isChanged = sourceChange !== undefined || newItems.isChangedSinceVisit;
  const isOpen = request === undefined || request.status === 'open';
  const isReady =
    isOpen && !isLoading && !isMerging && error === undefined && !isChanged && answer?.conflict_count === 0;
  const toConfirm = answer?.warnings.filter((warning) => isFastForward || isDestructive(warning)) ?? [];
  const movesRows = !isUndo && review.isSchemaOnly !== true;
  const restrictedRows = useRestrictedRows(movesRows && request === undefined ? source : undefined, target);
  const asks = toConfirm.length > 0 || restrictedRows.view !== null;
  const question = toConfirm.some(({ kind }) => kind !== 'unverified' && kind !== 'access')
    ? `Remove data or objects from ${target.name}?`
    : `Merge into ${target.name}?`;
  const conflicts = [...(answer?.conflicts ?? []), ...(answer?.resolved_conflicts ?? [])];
  const isErrorAtField = conflicts.some(({ id }) => id === invalid?.conflictId);
  const status = (): string => {
    if (isMerging) return isUndo ? 'Undoing the merge…' : 'Merging…';
    if (isLoading) return answer === undefined ? 'Loading the preview…' : 'Updating the preview…';
    if (!isOpen) return 'The request has been approved.';
    if (isErrorAtField) return 'Correct the invalid value first.';
    if (answer === undefined || error !== undefined) return 'The preview failed.';
    if (isChanged) return 'Review the updated preview first.';
    if (answer.conflict_count > 0) return `Resolve ${formatCount(answer.conflict_count, 'conflict')} first.`;
    if (isUndo) return 'Ready to undo.';
    if (isEmpty(answer)) return 'A merge would only advance sequences and the merge base.';
    return `Ready to merge ${source.name} as of ${answer.source_lsn}.`;
  };
  return (
    <div class="actions">
      {failure !== undefined && !isMerging && <Failure error={failure} />}
      {error !== undefined && !isErrorAtField && <Failure error={error} />}
      {isChanged && <ChangeNotice {...{ review, preview, newItems }} />}
      <div class="buttons">
        <span role="status">{status()}</span>
        {invalid !== undefined && (
          <button type="button" onClick={() => preview.resolve(invalid.conflictId, null)}>
            Clear this resolution
          </button>
        )}
        <button type="button" disabled={isMerging} onClick={() => preview.refresh()}>
          Refresh
        </button>
        <button
          type="button"
          class={answer !== undefined && isEmpty(answer) ? '' : 'primary'}
          disabled={!isReady}
          onClick={() => (asks ? setConfirmed(answer) : void onMerge(answer!, {}))}
        >
          {asks ? `${verb}…` : verb}
        </button>
      </div>
      {confirmed !== undefined && (
        <Dialog
          title={isFastForward ? `Replace the contents of ${target.name}?` : question}
          verb={verb}
          isDangerous
          onConfirm={() => onMerge(confirmed, restrictedRows.fields)}
          onClose={() => setConfirmed(undefined)}
        >
          <WarningList answer={confirmed} warnings={toConfirm} />
          {restrictedRows.view}
        </Dialog>
      )}
    </div>
  );
}

function ChangeNotice({ review, preview, newItems }: Pick<ActionsProps, 'review' | 'preview' | 'newItems'>) {
  const { source, isUndo } = review;
  const { sourceChange } = preview;
  const acknowledge = () => {
    preview.acknowledge();
    newItems.acknowledge();
  };
  return (
    <div class="source-change" role="alert">
      {sourceChange === undefined ? (
        <span>This merge has changed since your last review. The parts that you have not seen are marked as new.</span>
      ) : (
        <span>
          {isUndo ? `There is a newer merge of ${source.name}` : `${source.name} changed during this review`}
          {sourceChange.example !== undefined && `, including ${sourceChange.example}`}. Nothing was{' '}
          {isUndo ? 'undone' : 'merged'}. This page now shows the new state, and marks what is new.
        </span>
      )}
      <button type="button" onClick={acknowledge}>
        Mark as reviewed
      </button>
    </div>
  );
}

function Completed({ review, answer }: ReviewProps & { readonly answer: MergeAnswer }) {
  const { projectId, source, target, isUndo } = review;
  const heading = useRef<HTMLHeadingElement>(null);
  // Move the focus to the heading, because the focused button has been removed.
  useEffect(() => heading.current?.focus(), []);
  const merged =
    answer.fast_forward === true
      ? `Fast-forwarded ${target.name} to ${source.name}`
      : `Merged ${source.name} into ${target.name}`;
  return (
    <>
      <div class="callout success">
        <h2 ref={heading} tabIndex={-1}>
          {isUndo ? `Undid the merge of ${source.name} into ${target.name}` : merged}
        </h2>
        <div class="buttons">
          <Link href={`/${projectId}/branches`} class="button">
            Show on the timeline
          </Link>
          <Link href={`/${projectId}/merges/${target.id}`} class="button">
            Past merges
          </Link>
          {!isUndo && !isEmpty(answer) && allows(target, 'undo_merge') && (
            <Link href={`/${projectId}/undo/${source.id}/${target.id}`} class="button">
              Undo…
            </Link>
          )}
        </div>
      </div>
      <Warnings answer={answer} />
      <Notes answer={answer} />
      {hasDetails(answer) && <Changes answer={answer} />}
    </>
  );
}
