/**
 * Reads the unlogged relations of a cleanly stopped compute, so that a suspend can store them like the other state
 * outside WAL (shutdown-state.ts). A later start fetches their pages on first use (api/files/saved-unlogged.ts).
 *
 * Normally, storage has these relations as they were when the compute started. Only the pages that have changed since
 * are then stored, which the page checksums tell. An index that started empty took its first pages from its init fork,
 * so storage lacks those in the main fork even if they are unchanged.
 */
import { readFileSync, statSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { nameOf, type SavedFork, type SavedUnlogged } from '../../api/files/saved-unlogged.ts';
import { decodeControlFile } from '../../postgres/control-file.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT, FORK_INIT, type RelationFile, type RelationForkKey } from '../../postgres/relation.ts';
import { IMAGES_PER_RECORD, type PageImage } from '../../postgres/wal/writer.ts';
import { PAGE_MAP_FILE } from '../pgdata/cache-manifest.ts';
import { controlFileOf } from '../pgdata/data-directory.ts';
import { changeDetector, pageVerifier } from '../pgdata/page-checksums.ts';
import { currentRunOf, LocalPages } from '../pgdata/page-map.ts';

export interface FoundFile {
  readonly file: RelationFile;
  readonly path: string;
}

/** A file of an unlogged relation, with the ranges `[start, end)` of its blocks that storage lacks. */
export interface UnstoredFile extends RelationFile {
  readonly sizeBytes: number;
  readonly ranges: readonly (readonly [start: number, end: number])[];
}

/** The state of the unlogged relations, as far as a start cannot fetch it. */
export interface UnstoredFiles {
  /** Omits the forks that still need pages of their init forks, so that a start takes them from there again. */
  readonly saved: SavedUnlogged;
  readonly files: readonly UnstoredFile[];
}

export type PageFetch = (fork: RelationForkKey, block: number) => Promise<Buffer>;

export class UnloggedPages {
  readonly saved: SavedUnlogged;
  readonly #names: ReadonlySet<string>;
  readonly #pageMap: string;
  readonly #local: LocalPages;
  /** The blocks to store, by file. */
  readonly #changes: (FoundFile & { readonly blocks: Uint32Array })[] = [];

  /**
   * `names` are the unlogged relations, and `files` include their files. `isStored` is true if storage had their state
   * at the compute's start.
   */
  constructor(instanceDir: string, names: ReadonlySet<string>, files: readonly FoundFile[], isStored: boolean) {
    this.#names = names;
    const pageMap = (this.#pageMap = join(instanceDir, PAGE_MAP_FILE));
    const rels = new Set([...names].map((name) => Number(name.split('/')[1])));
    const local = (this.#local = new LocalPages(pageMap, rels));
    const isWanted = (file: RelationFile): boolean => file.fork !== FORK_INIT && this.has(file);
    const segments = new Map<string, SavedFork>();
    const note = ({ db, rel, fork, segment }: RelationFile, blocks: number) =>
      segments.set(`${db}/${rel}/${fork} ${segment}`, { db, rel, fork, blocks });
    // The shim creates a file only at its first use.
    for (const entry of local.entries)
      if (isWanted(entry) && !entry.gone && entry.sourceFork === entry.fork) note(entry, entry.blocks);
    const run = currentRunOf(pageMap);
    for (const { file, path } of files.filter((found) => isWanted(found.file))) {
      const count = Math.floor(statSync(path).size / BLOCK_SIZE);
      note(file, count);
      const entry = local.entryOf(file);
      const initial = entry?.sourceFork === FORK_INIT && !entry.gone ? entry.blocks : 0;
      const hasChanged = isStored ? changeDetector(pageMap, file, run) : () => true;
      const blocks: number[] = [];
      for (let block = 0; block < count; block++)
        if (block < initial || (hasChanged(block) && !local.isAbsent(file, block))) blocks.push(block);
      this.#changes.push({ file, path, blocks: Uint32Array.from(blocks) });
    }
    const forks = [...Map.groupBy(segments.values(), forkNameOf).values()].map((parts) => ({
      ...parts[0]!,
      blocks: parts.reduce((sum, { blocks }) => sum + blocks, 0),
    }));
    this.saved = { forks, unloggedLsn: decodeControlFile(readFileSync(controlFileOf(instanceDir))).unloggedLsn };
  }

  has(file: RelationFile): boolean {
    return this.#names.has(nameOf(file));
  }

  /** The size of the pages to store. */
  get bytes(): number {
    return this.#changes.reduce((sum, { blocks }) => sum + blocks.length * BLOCK_SIZE, 0);
  }

  /** Yields the pages to store, in groups that fit a WAL record. Throws if one is corrupt. */
  async *images(fetch: PageFetch): AsyncGenerator<PageImage[]> {
    for (const { file, path, blocks } of this.#changes) {
      if (blocks.length === 0) continue;
      const { spc, db, rel, fork, segment } = file;
      const isIntact = pageVerifier(this.#pageMap, file);
      await using handle = await open(path);
      const read = async (block: number): Promise<Buffer> => {
        if (this.#local.isAbsent(file, block)) return fetch({ spc, db, rel, fork: FORK_INIT }, block);
        const { buffer } = await handle.read(Buffer.alloc(BLOCK_SIZE), 0, BLOCK_SIZE, block * BLOCK_SIZE);
        if (isIntact(block, buffer)) return buffer;
        throw new Error(`block ${block} of ${path} is corrupt`);
      };
      const imageOf = async (block: number): Promise<PageImage> => {
        return { spc, db, rel, fork, blk: segment * BLOCKS_PER_SEGMENT + block, page: await read(block) };
      };
      for (let at = 0; at < blocks.length; at += IMAGES_PER_RECORD)
        yield await Promise.all(Array.from(blocks.subarray(at, at + IMAGES_PER_RECORD), imageOf));
    }
  }

  unstored(): UnstoredFiles {
    const incomplete = new Set<string>();
    const files = this.#changes.map(({ file, path, blocks }): UnstoredFile => {
      const ranges: [number, number][] = [];
      for (const block of blocks) {
        const last = ranges.at(-1);
        if (this.#local.isAbsent(file, block)) incomplete.add(forkNameOf(file));
        else if (last?.[1] === block) last[1]++;
        else ranges.push([block, block + 1]);
      }
      return { ...file, sizeBytes: statSync(path).size, ranges };
    });
    const forks = this.saved.forks.filter((fork) => !incomplete.has(forkNameOf(fork)));
    return { saved: { ...this.saved, forks: forks.toSorted((a, b) => a.fork - b.fork) }, files };
  }
}

function forkNameOf(fork: Omit<SavedFork, 'blocks'>): string {
  return `${nameOf(fork)}/${fork.fork}`;
}
