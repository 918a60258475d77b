/**
 * Keeps a preview in step with the reviewer's decisions.
 *
 * A preview runs the whole merge on a copy of the target, so only one runs at a time. Decisions made in the meantime go
 * into the next one.
 */
import { useEffect, useRef, useState } from 'preact/hooks';
import type { Settlement } from '../../api/row-comparison.ts';
import type { MergeAnswer } from '../../api/v2/merges.ts';
import { type Choices, requestMerge, type Review } from './merge-request.ts';

/** Keyed by conflict ID. Null clears a resolution. */
export type Resolutions = Readonly<Record<string, Settlement | null>>;

interface Decisions {
  readonly choices: Choices;
  readonly resolutions: Resolutions;
}

interface Loaded {
  /** Of the last request. */
  readonly decisions?: Decisions;
  readonly error?: unknown;
  /** Of the last request that succeeded. */
  readonly answer?: MergeAnswer | undefined;
  readonly stored: Resolutions;
}

export interface Preview {
  readonly choices: Choices;
  /** While a preview loads, and after one failed, this is the previous result. */
  readonly answer: MergeAnswer | undefined;
  readonly error: unknown;
  readonly isLoading: boolean;
  /** The resolutions that `answer` does not reflect yet. */
  readonly pending: Resolutions;
  readonly choose: (choices: Choices) => void;
  readonly resolve: (conflictId: string, resolution: Settlement | null) => void;
  readonly refresh: () => void;
}

export function usePreview(review: Review): Preview {
  const [decisions, setDecisions] = useState<Decisions>({ choices: {}, resolutions: {} });
  const [loaded, setLoaded] = useState<Loaded>({ stored: {} });
  const isRunning = useRef(false);
  const { choices, resolutions } = decisions;
  const isLoading = loaded.decisions !== decisions;
  const pending = Object.fromEntries(Object.entries(resolutions).filter(([id, each]) => loaded.stored[id] !== each));
  const isSameScope =
    loaded.decisions?.choices.isFastForward === choices.isFastForward &&
    loaded.decisions?.choices.database === choices.database;
  const answer = isSameScope ? loaded.answer : undefined;
  const load = async () => {
    isRunning.current = true;
    try {
      const next = await requestMerge(review, choices, { preview: true, settle: pending });
      setLoaded({ decisions, answer: next, stored: resolutions });
    } catch (error) {
      setLoaded({ decisions, error, answer, stored: loaded.stored });
    }
    isRunning.current = false;
  };
  useEffect(() => {
    if (isLoading && !isRunning.current) void load();
  }, [decisions, loaded]);
  return {
    ...{ choices, answer, isLoading, pending },
    error: isLoading ? undefined : loaded.error,
    choose: (next) => setDecisions((last) => ({ ...last, choices: { ...last.choices, ...next } })),
    resolve: (id, next) => setDecisions((last) => ({ ...last, resolutions: { ...last.resolutions, [id]: next } })),
    refresh: () => setDecisions((last) => ({ ...last })),
  };
}
