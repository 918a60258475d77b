/** The split, undo and cleanup actions. They can be slow, so their dialog closes and the page shows their progress. */
import { useMutation } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import { type BranchParams, isRunning } from '../../api/v2/client-helpers.ts';
import type { Operation } from '../../api/v2/operations.ts';
import type { ShardSummary } from '../../api/v2/shards.ts';
import { api, queries } from '../api.ts';
import { formatDuration } from '../format.ts';
import { Dialog } from '../parts/dialog.tsx';
import { RunningJobs, useOperations } from '../parts/jobs.tsx';
import { Failure } from '../parts/notice.tsx';

export type ShardAction =
  | { readonly kind: 'split'; readonly shard: ShardSummary }
  | { readonly kind: 'undo'; readonly shard: ShardSummary; readonly into: ShardSummary }
  | { readonly kind: 'cleanup' };

export function useShardActions(params: BranchParams, branchName: string) {
  const [asked, ask] = useState<ShardAction>();
  const change = useMutation({
    mutationFn: (action: ShardAction) => perform(params, action),
    onSettled: () =>
      queries.invalidateQueries({ queryKey: ['api', 'GET /projects/:project/branches/:branch/shards', params] }),
  });
  const isChange = (job: Operation) => job.branch_id === params.branch && job.kind?.startsWith('shard_') === true;
  const isChanging = useOperations().data?.operations.some((job) => isRunning(job) && isChange(job)) ?? false;
  const view = (
    <>
      <RunningJobs matches={isChange} />
      <p role="status">{change.data}</p>
      {change.error !== null && <Failure error={change.error} />}
      {asked !== undefined && (
        <Dialog
          title={textsOf(asked).title}
          verb={textsOf(asked).verb}
          command={['shards', asked.kind, ...('shard' in asked ? [asked.shard.name] : []), '--branch', branchName]}
          onConfirm={async () => change.mutate(asked)}
          onClose={() => ask(undefined)}
        >
          <p>{textsOf(asked).effect}</p>
        </Dialog>
      )}
    </>
  );
  return { ask, isBusy: change.isPending || isChanging, view };
}

async function perform(params: BranchParams, action: ShardAction): Promise<string> {
  if (action.kind === 'cleanup') {
    await api.request('POST /projects/:project/branches/:branch/shards/cleanup', params);
    return 'All shards are cleaned up.';
  }
  const { name } = action.shard;
  const change = await api.request(`POST /projects/:project/branches/:branch/shards/:shard/${action.kind}`, {
    ...params,
    shard: name,
  });
  const done = action.kind === 'split' ? 'Split' : 'Removed';
  return (
    `${done} shard ${name} in ${formatDuration(change.duration_ms)}. ` +
    `Writes to the moving keys paused for ${formatDuration(change.pause_ms)}.`
  );
}

function textsOf(action: ShardAction): Readonly<Record<'title' | 'verb' | 'effect', string>> {
  if (action.kind === 'cleanup') {
    return {
      title: 'Clean up shards',
      verb: 'Clean up',
      effect:
        'Start each shard, and delete its unused copies of rows that other shards own. ' +
        'A running shard does this by itself, beginning a minute after a split.',
    };
  }
  const { name } = action.shard;
  if (action.kind === 'split') {
    return {
      title: `Split shard ${name}`,
      verb: 'Split',
      effect:
        `A new shard with its own compute takes the upper half of the buckets of ${name}. No rows are copied. ` +
        'Writes to the moving keys wait for a moment.',
    };
  }
  return {
    title: `Undo shard ${name}`,
    verb: 'Undo',
    effect:
      `Copy the rows of ${name} into ${action.into.name}, and remove ${name}. The shard keeps serving during the ` +
      'copy, and its writes wait for a moment at the end. A schema change during the copy makes the undo fail.',
  };
}
