/**
 * Runs diffs and merges on a remote agent. The agent receives the list of changed blocks in advance, asks the control
 * plane for each table's changed rows, and sends back the differences in batches.
 */
import {
  type Finding,
  inBatches,
  readFindings,
  received,
  sent,
  type SentComparison,
  type SentRange,
} from '../../agent/merging/sent-comparison.ts';
import type { ComputeMerger, EndpointMerge } from '../../api/agent.ts';
import type { MergeEnd } from '../../api/row-comparison.ts';
import type { Remote } from '../../base/net/invocations.ts';

type SentMerge = Omit<EndpointMerge, 'comparison'> & { readonly comparison: SentComparison };

export type MergerService = ReturnType<typeof mergerService>;

/** The RPC service that exposes an agent's merger. */
export function mergerService(merger: ComputeMerger) {
  return {
    compareObjects: merger.compareObjects.bind(merger),
    repeatMerge: merger.repeatMerge.bind(merger),
    isCommitted: merger.isCommitted.bind(merger),
    copySchema: merger.copySchema.bind(merger),
    copyUnlogged: merger.copyUnlogged.bind(merger),
    compareRows: (
      [baseEndpointId, endpointId]: readonly [string, string],
      comparison: SentComparison,
      send: (findings: Finding[]) => Promise<void>,
      signal: AbortSignal | undefined,
      ranges?: readonly SentRange<string>[],
    ): Promise<void> =>
      inBatches(send, signal, (reader) =>
        merger.compareRows(baseEndpointId, endpointId, received(comparison), reader, ranges?.map(received)),
      ),
    mergeRows: (endpointId: string, merges: readonly SentMerge[], end: MergeEnd) =>
      merger.mergeRows(
        endpointId,
        merges.map((merge) => ({ ...merge, comparison: received(merge.comparison) })),
        end,
      ),
  };
}

export interface MergerPlaces {
  /**
   * Moves the endpoints' computes to the agent of the first endpoint, and returns a client for that agent's diff and
   * merge service.
   */
  readonly together: (endpointIds: readonly string[]) => Promise<{ readonly merger: Remote<MergerService> }>;
  readonly copySchema: ComputeMerger['copySchema'];
  readonly copyUnlogged: ComputeMerger['copyUnlogged'];
}

/** The control plane's client for `mergerService`. */
export function remoteMerger({ together, copySchema, copyUnlogged }: MergerPlaces): ComputeMerger {
  return {
    copySchema,
    copyUnlogged,
    compareRows: async (baseEndpointId, endpointId, comparison, reader, ranges = []) => {
      const sides = [baseEndpointId, endpointId] as const;
      const { merger } = await together([...sides, ...ranges.flatMap(({ computes }) => computes)]);
      await merger.compareRows(sides, sent(comparison), readFindings(reader), reader.signal, ranges.map(sent));
    },
    compareObjects: async (baseEndpointId, endpointId, comparison) => {
      const origins = typeof comparison.origin === 'object' ? [comparison.origin.endpointId] : [];
      const { merger } = await together([baseEndpointId, endpointId, ...origins]);
      return merger.compareObjects(baseEndpointId, endpointId, comparison);
    },
    mergeRows: async (endpointId, merges, end) => {
      const sides = merges.flatMap(({ baseEndpointId, theirEndpointId }) => [baseEndpointId, theirEndpointId]);
      const { merger } = await together([endpointId, ...sides]);
      const all = merges.map((merge) => ({ ...merge, comparison: sent(merge.comparison) }));
      return merger.mergeRows(endpointId, all, end);
    },
    repeatMerge: async (endpointId, ...args) => (await together([endpointId])).merger.repeatMerge(endpointId, ...args),
    isCommitted: async (endpointId, xid) => (await together([endpointId])).merger.isCommitted(endpointId, xid),
  };
}
