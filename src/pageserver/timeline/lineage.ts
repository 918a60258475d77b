/**
 * A timeline's lineage lists its own history and then each inherited history, nearest first, with the LSN up to which
 * it is inherited.
 *
 * Branches can be nested thousands deep, and an inherited page may come from any ancestor. To avoid visiting each one,
 * a long lineage has Bloom filters (layers/key-filter.ts) of each ancestor's keys, and combined filters for groups of
 * 4, 16, 64 and 256 ancestors. A read consults the group filters, and visits only ancestors that may have the key.
 * Groups are counted from the root, so nearly all of them are shared among descendants. Each filter is built once, on
 * first use, from the layers' keys.
 *
 * Invariant: a filter covers only history that no longer changes, so the ancestor must have ingested everything that is
 * inherited from it. The WAL index is never filtered, because ingest rewrites its last chunk at the last record's LSN
 * (timeline.ts).
 */

import { LRUCache } from 'lru-cache';
import type { Lsn } from '../../postgres/lsn.ts';
import { ALL_KEYS } from '../key.ts';
import { KeyFilter } from '../layers/key-filter.ts';
import type { History, LineageStep } from './read.ts';

/** The fewest ancestors for which Bloom filters are worth their memory. */
const FILTERED_FROM = 8;
const GROUP_SIZES = [256, 64, 16, 4];
/**
 * An ancestor timeline, or a group of ancestors, with more keys than this gets no Bloom filter. Reads always search it.
 */
const KEYS_MAX = 200_000;
const ENTRY_BYTES_MIN = 32;
const CACHED_FILTERS_MAX = 64;
const NO_GROUPS: LineageStep['groups'] = [];

export interface Ancestor {
  readonly history: History;
  /** The LSN up to which this ancestor's history is inherited. */
  readonly endLsn: Lsn;
}

/**
 * Builds the list of timelines that a read searches: this one, then its ancestors. `ancestors` must be ordered nearest
 * first.
 */
export function makeLineage(own: History, ancestors: readonly Ancestor[]): LineageStep[] {
  const steps: LineageStep[] = [{ history: own, endLsn: Infinity, filter: undefined, groups: NO_GROUPS }];
  // Reads skip an ancestor from which there is nothing to inherit: it has ingested all WAL up to the branch point, and
  // has stored no value at or before that LSN.
  const hasValues = ({ history, endLsn }: Ancestor): boolean =>
    history.lastRecordLsn < endLsn || oldestValueLsn(history) <= endLsn;
  if (ancestors.length < FILTERED_FROM) {
    const inherited = ancestors.filter(hasValues);
    return [...steps, ...inherited.map((ancestor) => ({ ...ancestor, filter: undefined, groups: NO_GROUPS }))];
  }
  addSteps(steps, ancestors, ancestors.length, GROUP_SIZES, hasValues);
  return steps;
}

/**
 * Appends `ancestors`, nearest first, to the list of timelines that a read searches. So that a read can skip many
 * ancestors at once, each group of `size` ancestors shares one Bloom filter. Each group is divided recursively into
 * groups of the `smaller` sizes. `depth` is the nesting depth of `ancestors[0]`; the root timeline has depth 1.
 */
function addSteps(
  steps: LineageStep[],
  ancestors: readonly Ancestor[],
  depth: number,
  [size, ...smaller]: readonly number[],
  hasValues: (ancestor: Ancestor) => boolean,
): void {
  for (let i = 0; i < ancestors.length;) {
    const rest = depth - i;
    if (size === undefined) {
      const ancestor = ancestors[i++]!;
      if (!hasValues(ancestor)) continue;
      const { history, endLsn } = ancestor;
      steps.push({ history, endLsn, filter: filterOf([ancestor], 1), groups: NO_GROUPS });
      continue;
    }
    const isWhole = rest % size === 0;
    const members = ancestors.slice(i, i + (isWhole ? size : rest % size));
    const first = steps.length;
    addSteps(steps, members, rest, smaller, hasValues);
    if (isWhole && steps.length > first + 1) {
      const filter = filterOf(members, size);
      if (filter !== undefined) {
        const { history, endLsn, filter: own, groups } = steps[first]!;
        steps[first] = { history, endLsn, filter: own, groups: [{ filter, next: steps.length }, ...groups] };
      }
    }
    i += members.length;
  }
}

function oldestValueLsn({ memoryLayers, layerMap }: History): Lsn {
  const oldest = memoryLayers.findLast((layer) => !layer.isEmpty);
  return Math.min(layerMap.oldestLsn, oldest?.lsnStart ?? Infinity);
}

/**
 * Caches the Bloom filters of the keys in groups of ancestor timelines. The outer map's key is the group's nearest
 * ancestor. The inner map's key is the group's size and the LSN up to which that ancestor is inherited.
 */
const made = new WeakMap<History, LRUCache<string, KeyFilter>>();

/**
 * Returns a combined Bloom filter of the keys of the ancestor timelines in `members`. Returns undefined if they have
 * too many keys, or have not yet ingested all the inherited WAL.
 */
function filterOf(members: readonly Ancestor[], size: number): KeyFilter | undefined {
  const { history, endLsn } = members[0]!;
  const id = `${size} ${endLsn}`;
  let filters = made.get(history);
  const known = filters?.get(id);
  if (known !== undefined) return known;
  const filter = makeFilter(members);
  if (filter === undefined) return undefined;
  if (filters === undefined) made.set(history, (filters = new LRUCache({ max: CACHED_FILTERS_MAX })));
  filters.set(id, filter);
  return filter;
}

function makeFilter(members: readonly Ancestor[]): KeyFilter | undefined {
  const sources = [];
  let keyCountMax = 0;
  for (const { history, endLsn } of members) {
    if (history.lastRecordLsn < endLsn) return undefined;
    const layers = history.layerMap.overlapping(ALL_KEYS, endLsn);
    const memory = history.memoryLayers.filter((layer) => layer.lsnStart <= endLsn);
    for (const layer of layers) keyCountMax += layer.footer.entryCount;
    for (const layer of memory) keyCountMax += layer.sizeBytes / ENTRY_BYTES_MIN;
    sources.push(...layers, ...memory);
    if (keyCountMax > KEYS_MAX) return undefined;
  }
  let keyCount = 0;
  for (const source of sources) source.forEachKey(ALL_KEYS, () => keyCount++);
  const filter = new KeyFilter(keyCount);
  for (const source of sources) source.forEachKey(ALL_KEYS, (key) => filter.add(key));
  return filter;
}
