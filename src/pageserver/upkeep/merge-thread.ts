/** The worker thread of `ThreadCompactor` (compactor.ts). It runs compactions concurrently, and replies to each. */

import { parentPort } from 'node:worker_threads';
import type { MergeAnswer, MergeReply, MergeRequest } from './compactor.ts';
import { LayerAbsentError, LayerCorruptError } from '../layers/block.ts';
import { MergeCancelled, mergeLayers } from './merge.ts';
import { replayValue } from '../timeline/replay.ts';

parentPort?.on('message', ({ id, job }: MergeRequest) => {
  mergeLayers(job, replayValue)
    .then((layers): MergeReply => ({ kind: 'merged', layers }))
    .catch((error: unknown): MergeReply => {
      if (error instanceof MergeCancelled) return { kind: 'cancelled' };
      if (error instanceof LayerAbsentError) return { kind: 'absent', file: error.file };
      if (error instanceof LayerCorruptError) {
        return { kind: 'damaged', file: error.file, offset: error.offset, reason: error.reason };
      }
      return { kind: 'failed', message: error instanceof Error ? error.message : String(error) };
    })
    .then((reply) => parentPort?.postMessage({ id, reply } satisfies MergeAnswer))
    .catch((error: unknown) => {
      throw error;
    });
});
