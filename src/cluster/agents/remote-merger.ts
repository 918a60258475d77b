/**
 * Diff and merge over the link. The comparison runs on the agent. It gets the changed blocks in advance, asks control
 * for the changed rows of each table, and sends its findings in batches.
 */
import type { ComputeMerger, EndpointMerge } from '../../api/agent.ts';
import type { ChangedPages, ComparisonReader, MergeEnd, RowComparison } from '../../api/row-comparison.ts';
import type { Range } from '../../base/ranges.ts';
import type { Remote } from '../link/invocations.ts';

interface SentComparison extends Omit<RowComparison, 'changed'> {
  readonly changed: string | { readonly blocks: ReadonlyMap<string, readonly Range[]>; rows: ChangedPages['rows'] };
}

type SentMerge = Omit<EndpointMerge, 'comparison'> & { readonly comparison: SentComparison };
type ReaderMethod = Exclude<keyof ComparisonReader, 'signal'>;
type Finding = readonly [method: ReaderMethod, args: unknown[]];

export type MergerService = ReturnType<typeof mergerService>;

const BATCH_FINDINGS = 500;
const BATCH_CHARACTERS = 1024 * 1024;

/** The agent's side. */
export function mergerService(merger: ComputeMerger) {
  return {
    compareObjects: merger.compareObjects.bind(merger),
    isCommitted: merger.isCommitted.bind(merger),
    copySchema: merger.copySchema.bind(merger),
    compareRows: async (
      [baseEndpointId, endpointId]: readonly [string, string],
      comparison: SentComparison,
      send: (findings: Finding[]) => Promise<void>,
      signal: AbortSignal | undefined,
    ): Promise<void> => {
      let batch: Finding[] = [];
      let characterCount = 0;
      const add =
        (method: ReaderMethod) =>
        async (...args: unknown[]): Promise<void> => {
          batch.push([method, args]);
          characterCount += JSON.stringify(args).length;
          if (batch.length < BATCH_FINDINGS && characterCount < BATCH_CHARACTERS) return;
          const full = batch;
          [batch, characterCount] = [[], 0];
          await send(full);
        };
      const reader = {
        database: add('database'),
        table: add('table'),
        change: add('change'),
        sequence: add('sequence'),
      };
      await merger.compareRows(baseEndpointId, endpointId, received(comparison), { ...reader, signal });
      await send(batch);
    },
    mergeRows: (endpointId: string, merges: readonly SentMerge[], end: MergeEnd) =>
      merger.mergeRows(
        endpointId,
        merges.map((merge) => ({ ...merge, comparison: received(merge.comparison) })),
        end,
      ),
  };
}

export interface MergerPlaces {
  /** The agent of the first endpoint, after the other endpoints' computes have moved there. */
  readonly together: (endpointIds: readonly string[]) => Promise<{ readonly merger: Remote<MergerService> }>;
  readonly copySchema: ComputeMerger['copySchema'];
}

/** Control's side. */
export function remoteMerger({ together, copySchema }: MergerPlaces): ComputeMerger {
  return {
    copySchema,
    compareRows: async (baseEndpointId, endpointId, comparison, reader) => {
      const read = async (findings: Finding[]): Promise<void> => {
        for (const [method, args] of findings) await (reader[method] as (...args: unknown[]) => unknown)(...args);
      };
      const { merger } = await together([baseEndpointId, endpointId]);
      await merger.compareRows([baseEndpointId, endpointId], sent(comparison), read, reader.signal);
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
    isCommitted: async (endpointId, xid) => (await together([endpointId])).merger.isCommitted(endpointId, xid),
  };
}

function sent({ changed, ...rest }: RowComparison): SentComparison {
  if (typeof changed === 'string') return { ...rest, changed };
  const blocks = new Map([...changed.files].map((file) => [file, changed.blocks(file)]));
  return { ...rest, changed: { blocks, rows: (file) => changed.rows(file) } };
}

function received({ changed, ...rest }: SentComparison): RowComparison {
  if (typeof changed === 'string') return { ...rest, changed };
  const { blocks, rows } = changed;
  return { ...rest, changed: { files: new Set(blocks.keys()), blocks: (file) => blocks.get(file) ?? [], rows } };
}
