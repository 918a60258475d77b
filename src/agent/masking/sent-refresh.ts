/** Passes calls for masked branches between processes. */
import type { ComputeMasker, MaskRefresh, MaskWatcher } from '../../api/masker/masker.ts';
import { received, type SentComparison } from '../merging/sent-comparison.ts';

/** A refresh of a masked branch, in the form that can be passed to another process. */
export type SentRefresh = Omit<MaskRefresh, 'comparison'> & { readonly comparison: SentComparison };

/** The RPC service that exposes an agent's masker. */
export function maskerService(masker: ComputeMasker) {
  return {
    inspect: masker.inspect.bind(masker),
    takeSeeds: masker.takeSeeds.bind(masker),
    fill: masker.fill.bind(masker),
    refresh: (endpointId: string, job: SentRefresh, watcher: MaskWatcher) =>
      masker.refresh(endpointId, { ...job, comparison: received(job.comparison) }, watcher),
  };
}
