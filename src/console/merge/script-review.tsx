/** Rehearses and approves the script of a merge request. It is the author's code, so it runs only on a click. */
import { useMutation } from '@tanstack/preact-query';
import { useEffect, useRef, useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import type { MergeRequest, ReviewAnswer } from '../../api/v2/merges.ts';
import { DEFAULT_LOCK_TIMEOUT_MS } from '../../api/v2/rehearsal/scripts.ts';
import { api, queries } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { Choice } from '../parts/field.tsx';
import { Failure } from '../parts/notice.tsx';
import { attachmentsKey } from './attachments.tsx';
import { Notes, WarningList, Warnings } from './changes.tsx';
import { LISTED_ROWS } from './merge-request.ts';
import { Rehearsal } from './rehearsal.tsx';

const LOCK_TIMEOUTS_MS = [500, 1000, DEFAULT_LOCK_TIMEOUT_MS, 15_000, 60_000];

interface ScriptReviewProps {
  readonly request: MergeRequest;
  readonly target: Branch;
}

export function ScriptReview({ request, target }: ScriptReviewProps) {
  const path = { project: target.project_id, request: String(request.number) };
  const [interrupted, setInterrupted] = useState<'repeat' | 'skip'>();
  const [isAsking, setIsAsking] = useState(false);
  // The server stops a rehearsal when its request is aborted.
  const running = useRef<AbortController | undefined>(undefined);
  useEffect(() => () => running.current?.abort(), []);
  const rehearsal = useMutation({
    mutationFn: (signal: AbortSignal) =>
      api.request('POST /projects/:project/merge_requests/:request/review', {
        ...path,
        body: { merge: { rows: LISTED_ROWS, interrupted } },
        signal,
      }),
  });
  const reviewed = rehearsal.data?.merge_request;
  const isOutdated = reviewed !== undefined && attachmentsKey(reviewed) !== attachmentsKey(request);
  const answer = isOutdated ? undefined : rehearsal.data;
  const reviewId = answer?.review_id;
  const approval = useMutation({
    mutationFn: (lockTimeoutMs: number | undefined) =>
      api.request('POST /projects/:project/merge_requests/:request/approve', {
        ...path,
        body: { review_id: reviewId!, lock_timeout_ms: lockTimeoutMs },
      }),
    onError: () => choose(undefined),
    onSettled: () => queries.invalidateQueries({ queryKey: ['api'] }),
  });
  const choose = (choice: typeof interrupted): void => {
    setInterrupted(choice);
    rehearsal.reset();
  };
  const rehearse = () => {
    approval.reset();
    running.current = new AbortController();
    rehearsal.mutate(running.current.signal);
  };
  if (request.status !== 'open' && request.status !== 'merging') {
    return approval.data === undefined ? null : <Notes answer={approval.data} />;
  }
  const isRunning = approval.isPending || request.status === 'merging';
  const isCancelled = rehearsal.isError && rehearsal.variables.aborted;
  const doubtful = isRunning ? undefined : request.script?.run?.interrupted_statement;
  const needsChoice = doubtful !== undefined && interrupted === undefined;
  const error = isCancelled ? null : (rehearsal.error ?? approval.error);
  const status = (): string => {
    if (isRunning) return 'Approving…';
    if (rehearsal.isPending) return `Running the script on a restricted copy of ${target.name}…`;
    if (needsChoice) return `Check what statement ${doubtful} has done on ${target.name} first.`;
    if (isCancelled) return 'The rehearsal was cancelled.';
    if (isOutdated) return 'The rehearsal is outdated.';
    if (answer === undefined) return `Read the script, then rehearse it on a restricted copy of ${target.name}.`;
    return reviewId === undefined ? 'The rehearsal failed.' : 'The rehearsal passed.';
  };
  return (
    <>
      {answer?.rehearsal !== undefined && (
        <>
          <Warnings answer={answer} />
          <Rehearsal rehearsal={answer.rehearsal} />
          <Notes answer={answer} />
        </>
      )}
      <Command
        words={['merge-requests', 'review', path.request, ...(interrupted ? ['--interrupted', interrupted] : [])]}
      />
      <fieldset class="findings actions" disabled={isRunning}>
        {error !== null && <Failure error={error} />}
        <div class="buttons">
          <span role="status">{status()}</span>
          {rehearsal.isPending && (
            <button type="button" onClick={() => running.current?.abort()}>
              Cancel rehearsal
            </button>
          )}
          {doubtful !== undefined && !rehearsal.isPending && (
            <Choice
              label={`Statement ${doubtful}`}
              value={interrupted ?? ''}
              options={[
                ['', 'Select…'],
                ['repeat', 'Run it again'],
                ['skip', 'Skip it'],
              ]}
              onChange={(choice) => choose((choice || undefined) as typeof interrupted)}
            />
          )}
          <button
            type="button"
            class={reviewId ? '' : 'primary'}
            disabled={needsChoice || rehearsal.isPending}
            onClick={rehearse}
          >
            Rehearse
          </button>
          <button
            type="button"
            class={reviewId ? 'primary' : ''}
            disabled={!reviewId}
            onClick={() => setIsAsking(true)}
          >
            Approve…
          </button>
        </div>
      </fieldset>
      {isAsking && answer?.review_id !== undefined && (
        <ApproveDialog
          {...{ request, target, answer }}
          onApprove={approval.mutate}
          onClose={() => setIsAsking(false)}
        />
      )}
    </>
  );
}

interface ApproveDialogProps extends ScriptReviewProps {
  readonly answer: ReviewAnswer;
  readonly onApprove: (lockTimeoutMs: number | undefined) => void;
  readonly onClose: () => void;
}

function ApproveDialog({ request, target, answer, onApprove, onClose }: ApproveDialogProps) {
  const [timeoutMs, setTimeoutMs] = useState(DEFAULT_LOCK_TIMEOUT_MS);
  const runs = target.follow_method === undefined;
  const words = [
    'merge-requests',
    'approve',
    String(request.number),
    '--review',
    answer.review_id!,
    ...(answer.needs_confirmation === true ? ['--confirm-unverified'] : []),
  ];
  return (
    <Dialog
      title={runs ? `Run the script on ${target.name}?` : `Approve the script for ${target.name}?`}
      verb={runs ? 'Approve and run' : 'Approve'}
      isDangerous={runs}
      command={runs ? [...words, '--lock-timeout', `${timeoutMs}ms`] : words}
      onConfirm={async () => onApprove(runs ? timeoutMs : undefined)}
      onClose={onClose}
    >
      {runs ? (
        <>
          <p>
            Strata records the current point of {target.name}, and runs the rehearsed script once. If a statement fails,
            those that have already committed stay applied.
          </p>
          <Choice
            label="Lock timeout"
            value={String(timeoutMs)}
            options={LOCK_TIMEOUTS_MS.map((ms) => [String(ms), `${ms / 1000} s`] as const)}
            onChange={(ms) => setTimeoutMs(Number(ms))}
          />
        </>
      ) : (
        <p>Nothing runs, because {target.name} follows another server. Your team applies the approved script there.</p>
      )}
      <WarningList answer={answer} warnings={answer.warnings} />
    </Dialog>
  );
}
