/** The RPC methods that list and find commits. */
import { addAbortListener } from 'node:events';
import pLimit, { type LimitFunction } from 'p-limit';
import type { HistoryRange } from '../../../api/history/commits.ts';
import { StrataError } from '../../../base/errors.ts';
import type { RpcContext, RpcReply } from '../../../base/net/rpc.ts';
import { findCommit, findRemoval } from '../history/find-commits.ts';
import { HistoryScan } from '../history/history-scan.ts';
import { countWrites, listCommits } from '../history/list-commits.ts';

import { LSN_WAIT_MS, type MethodContext } from './context.ts';

interface SearchParams {
  readonly searchId: string;
}

/** Limits the memory and the CPU time that the searches of one project take from others. */
const SEARCHES_PER_PROJECT = 2;

export function historyMethods({ timelines, repairing }: MethodContext) {
  const projects = new Map<string, { readonly limit: LimitFunction; count: number }>();
  const searches = new Map<string, AbortController>();
  const stop = (searchId: string): void =>
    searches.get(searchId)?.abort(new StrataError('unavailable', 'the search of the history was stopped'));
  const method =
    <Request extends HistoryRange>(search: (scan: HistoryScan, request: Request) => Promise<unknown>) =>
    async (request: Request & SearchParams, context: RpcContext): Promise<RpcReply> => {
      const timeline = timelines.get(request.timelineId);
      const { signal } = searches.set(request.searchId, new AbortController()).get(request.searchId)!;
      using _ = addAbortListener(context.signal, () => stop(request.searchId));
      const project = projects.get(timeline.tenantId) ?? { limit: pLimit(SEARCHES_PER_PROJECT), count: 0 };
      projects.set(timeline.tenantId, project);
      project.count++;
      try {
        await timeline.waitLsn(request.toLsn, LSN_WAIT_MS, signal);
        const scan = new HistoryScan(timeline, repairing, signal);
        const result = await project.limit(() => scan.inRetained(request, (retained) => search(scan, retained)));
        return { result: result ?? null };
      } finally {
        searches.delete(request.searchId);
        if (--project.count === 0) projects.delete(timeline.tenantId);
      }
    };
  return {
    listCommits: method(listCommits),
    countWrites: method(countWrites),
    findCommit: method(findCommit),
    findRemoval: method(findRemoval),
    stopSearch({ searchId }: SearchParams): RpcReply {
      stop(searchId);
      return { result: {} };
    },
  };
}
