/**
 * Keeps a preview in step with the reviewer's decisions.
 *
 * A preview runs the whole merge on a copy of the target, so only one runs at a time. Decisions made in the meantime go
 * into the next one. Each preview reads the source's head, so it can bring changes that the reviewer has not seen.
 */
import { useEffect, useRef, useState } from 'preact/hooks';
import type { Resolution } from '../../api/row-comparison.ts';
import type { MergeAnswer } from '../../api/v2/merges.ts';
import { ApiError } from '../api.ts';
import { type Choices, findSourceChange, requestMerge, type Review, type SourceChange } from './merge-request.ts';

/** Matches the error of a merge preview in which a conflict was resolved with a value of the wrong type. */
const INVALID_RESOLUTION = /^conflict (\w+) was resolved with (.*?)(?:: resolve it again)?$/s;

/** A conflict's resolution. Null clears it. */

interface Decisions {
  readonly choices: Choices;
  /** Conflict resolutions, in the order in which the reviewer made them. */
  readonly resolutions: readonly (readonly [conflictId: string, Resolution | null])[];
  readonly failure?: unknown;
}

interface Loaded {
  /** The merge options and conflict resolutions that were sent with the latest request for a merge preview. */
  readonly decisions?: Decisions;
  readonly error?: unknown;
  readonly isSourceChanged?: boolean;
  /** The merge options, conflict resolutions and response of the latest successful merge preview request. */
  readonly last?: { readonly decisions: Decisions; readonly answer: MergeAnswer } | undefined;
}

export interface Preview {
  readonly choices: Choices;
  /** The merge preview's result. While a new preview loads, or after it fails, this is the previous result. */
  readonly answer: MergeAnswer | undefined;
  /** The options that produced `answer`. */
  readonly appliedChoices: Choices;
  readonly error: unknown;
  /** Set if `error` is about the value with which a conflict was resolved. */
  readonly invalid: { readonly conflictId: string; readonly message: string } | undefined;
  /**
   * The error of a failed attempt to merge. It stays until the reviewer changes an option or a resolution, or refreshes
   * the preview. It is not shown if the attempt failed because the source branch had changed.
   */
  readonly failure: unknown;
  readonly isLoading: boolean;
  /** The conflict resolutions that the latest merge preview (`answer`) does not reflect yet, keyed by conflict ID. */
  readonly pending: Readonly<Record<string, Resolution | null>>;
  /** Set when the source branch changed between two merge previews, until the reviewer acknowledges it. */
  readonly sourceChange: SourceChange | undefined;
  readonly choose: (choices: Choices) => void;
  readonly resolve: (conflictId: string, resolution: Resolution | null) => void;
  readonly refresh: (failure?: unknown) => void;
  readonly acknowledge: () => void;
}

export function usePreview(review: Review): Preview {
  const [decisions, setDecisions] = useState<Decisions>({ choices: {}, resolutions: [] });
  const [loaded, setLoaded] = useState<Loaded>({});
  const [sourceChange, setSourceChange] = useState<SourceChange>();
  const isRunning = useRef(false);
  const { choices, resolutions, failure } = decisions;
  const { last } = loaded;
  const isLoading = loaded.decisions !== decisions;
  const pending = Object.fromEntries(resolutions.slice(last?.decisions.resolutions.length));
  const previous = last?.decisions.choices.database === choices.database ? last?.answer : undefined;
  const load = async () => {
    isRunning.current = true;
    try {
      const answer = await requestMerge(review, choices, { preview: true, resolve: pending });
      const isMoved = previous !== undefined && previous.source_lsn !== answer.source_lsn;
      const change = isMoved ? await findSourceChange(review, choices, previous.source_lsn) : undefined;
      if (change !== undefined) setSourceChange(change);
      setLoaded({ decisions, last: { decisions, answer }, isSourceChanged: change !== undefined });
    } catch (error) {
      setLoaded({ decisions, error, last });
    }
    isRunning.current = false;
  };
  useEffect(() => {
    if (isLoading && !isRunning.current) void load();
  }, [decisions, loaded]);
  const decide = (change: (current: Decisions) => Partial<Decisions>) =>
    setDecisions((current) => ({ ...current, failure: undefined, ...change(current) }));
  const error = isLoading ? undefined : loaded.error;
  const [, conflictId, problem] = (error instanceof ApiError && INVALID_RESOLUTION.exec(error.message)) || [];
  return {
    ...{ choices, isLoading, pending, sourceChange, error, appliedChoices: last?.decisions.choices ?? {} },
    invalid: conflictId === undefined ? undefined : { conflictId, message: `You entered ${problem}` },
    answer: last?.decisions.choices.isFastForward === choices.isFastForward ? previous : undefined,
    failure: loaded.isSourceChanged === true && !isLoading ? undefined : failure,
    choose: (next) => decide((current) => ({ choices: { ...current.choices, ...next } })),
    resolve: (id, next) => decide((current) => ({ resolutions: [...current.resolutions, [id, next]] })),
    refresh: (next) => decide(() => ({ failure: next })),
    acknowledge: () => setSourceChange(undefined),
  };
}
