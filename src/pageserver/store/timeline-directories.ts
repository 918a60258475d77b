/**
 * Scans a pageserver's timeline directories at startup (timelines.ts describes their contents). Removes the leftovers
 * of unfinished creations, imports, flushes and repairs.
 */

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { fsyncDirectory } from '../../base/disk/durable-file.ts';
import { toStrataError } from '../../base/errors.ts';
import { layerFileName } from '../layers/layer-format.ts';
import { CACHED_INDEX_NAME } from '../remote/cached-index.ts';
import { decodeTimelineIndex, TIMELINE_INDEX_NAME } from '../timeline/timeline-index.ts';
import type { TimelineIndex } from '../timeline/timeline-index.ts';

/**
 * A layer repair rebuilds layers in a temporary timeline (repair.ts). The name of that timeline's directory ends in
 * this suffix.
 */
export const SHADOW_SUFFIX = '.repair';
const ID = /^[0-9a-f]{32}$/;

export function isTimelineId(text: string): boolean {
  return ID.test(text);
}

export interface TimelineDirectories {
  /** The intact timelines, by timeline ID. */
  readonly indexes: ReadonlyMap<string, FoundTimeline>;
  /** The directories of deleted timelines, which the caller must remove. */
  readonly deleted: readonly string[];
  /** The reason why each unusable index could not be read, by timeline ID. */
  readonly broken: ReadonlyMap<string, string>;
}

export interface FoundTimeline {
  readonly index: TimelineIndex;
  /** The names of the files in the timeline's directory. */
  readonly files: ReadonlySet<string>;
}

/**
 * Scans the directories under `parent`. `only` restricts the scan to some timelines, because the others may be in use.
 */
export function findTimelineDirectories(parent: string, only?: readonly string[]): TimelineDirectories {
  const indexes = new Map<string, FoundTimeline>();
  const deleted: string[] = [];
  const broken = new Map<string, string>();
  mkdirSync(parent, { recursive: true, mode: 0o700 });
  let wasRemoved = false;
  for (const timelineId of only?.filter((id) => existsSync(join(parent, id))) ?? readdirSync(parent)) {
    const directory = join(parent, timelineId);
    if (timelineId.endsWith(SHADOW_SUFFIX)) rmSync(directory, { recursive: true });
    if (!isTimelineId(timelineId)) continue;
    const names = readdirSync(directory);
    if (!names.includes(TIMELINE_INDEX_NAME)) {
      rmSync(directory, { recursive: true });
      wasRemoved = true;
      continue;
    }
    const path = join(directory, TIMELINE_INDEX_NAME);
    try {
      const index = decodeTimelineIndex(readFileSync(path), path);
      if (index.isDeleted) {
        deleted.push(directory);
        continue;
      }
      removeUnnamed(directory, names, index);
      indexes.set(timelineId, { index, files: new Set(names) });
    } catch (error) {
      broken.set(timelineId, toStrataError(error).message);
    }
  }
  if (wasRemoved) fsyncDirectory(parent);
  return { indexes, deleted, broken };
}

function removeUnnamed(directory: string, names: readonly string[], index: TimelineIndex): void {
  const named = new Set([TIMELINE_INDEX_NAME, CACHED_INDEX_NAME, ...index.layers.map(layerFileName)]);
  for (const name of names) if (!named.has(name)) rmSync(join(directory, name), { force: true });
}
