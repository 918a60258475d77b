/**
 * Scrub's independent replay, which rebuilds a sample of a timeline's pages from WAL, to compare them with the
 * pageserver's stored pages. It shares only the redo code with the pageserver, and uses no layers, indexes, compaction
 * or caches.
 *
 * One LSN range (the window) is replayed. The sample consists of the changed pages with the lowest hashes of seed and
 * page address. A page can drop out of the sample, but can join it only at its first record. One pass over the WAL
 * therefore suffices, with memory only for the sampled pages. Each page is compared at two points: at the end of the
 * window, and after one randomly chosen record.
 *
 * A page whose first record in the window initialises it or has its image is replayed from WAL alone. Any other page
 * starts from the stored version at the beginning of the window, which is trusted. Only main forks are sampled, because
 * changes to the visibility and free space maps are implied by records of other pages. scrub-files.ts replays
 * everything that is not a relation page.
 */

import { WalReader } from '../../postgres/wal/reader.ts';
import { WalError } from '../../postgres/wal/error.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { FORK_MAIN } from '../../postgres/relation.ts';
import type { RelationForkKey } from '../../postgres/relation.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { impliedChanges } from '../ingest/implied-changes.ts';
import { applyRecord } from '../redo/redo.ts';
import type { WalSource } from '../verify/wal-directory.ts';

export interface ReplayedPage {
  readonly fork: RelationForkKey;
  readonly blk: number;
  /** The end LSN of the WAL record after which the page had these contents. */
  readonly lsn: Lsn;
  readonly page: Buffer;
  /** True if the page was rebuilt from WAL alone, without starting from a version that the pageserver had stored. */
  readonly isFromWalAlone: boolean;
}

export interface ReplayOptions {
  readonly source: WalSource;
  /** The number of pages that scrub samples and rebuilds from WAL. */
  readonly sample: number;
  readonly seed: number;
  /** Returns the pageserver's stored version of a page at the start of the WAL range that scrub replays. */
  readonly readBase: (fork: RelationForkKey, blk: number) => Promise<Buffer>;
  readonly onRecord?: (record: WalRecord) => void;
  readonly onProgress: (lsn: Lsn) => void;
}

export interface Replayed {
  readonly pages: readonly ReplayedPage[];
  /** The sampled pages that could not be replayed, with the reason. */
  readonly refused: readonly { readonly fork: RelationForkKey; readonly blk: number; readonly reason: string }[];
  /** The end LSN of the last WAL record that scrub replayed. */
  readonly endLsn: Lsn;
  readonly records: number;
}

interface Sampled {
  readonly fork: RelationForkKey;
  readonly blk: number;
  readonly hash: number;
  page: Buffer;
  isFromWalAlone: boolean;
  changes: number;
  /**
   * A copy of the page as it was after one of its WAL records, which scrub compares with the stored page at that LSN.
   * The record is chosen at random by reservoir sampling.
   */
  picked: { readonly lsn: Lsn; readonly page: Buffer } | undefined;
  lastLsn: Lsn;
  /** The reason why the page could not be replayed, if any. */
  refused: string | undefined;
  isGone: boolean;
}

const COPIED = 'its database was copied, and no WAL record contains its pages';

export async function replayPages(options: ReplayOptions): Promise<Replayed> {
  const { source, onRecord, onProgress } = options;
  const replay = new PageReplay(options);
  const reader = new WalReader(source.startLsn, source.version, { anyTimeline: true });
  let endLsn = source.startLsn;
  let records = 0;
  try {
    for await (const { lsn, bytes } of source.chunks) {
      reader.push(lsn, bytes);
      for (let record = reader.next(); record !== undefined; record = reader.next()) {
        if (record.endLsn > source.endLsn) break;
        await replay.take(record);
        onRecord?.(record);
        endLsn = record.endLsn;
        records++;
      }
      onProgress(endLsn);
    }
  } catch (error) {
    // Treat a WalError as the end of the WAL to replay rather than as a failure, because the last record may be
    // incomplete.
    if (!(error instanceof WalError)) throw error;
  }
  return { ...replay.result(endLsn), endLsn, records };
}

class PageReplay {
  readonly #options: ReplayOptions;
  readonly #version: PgVersion;
  readonly #sampled = new Map<string, Sampled>();
  /**
   * A page joins scrub's sample only if its hash is below this limit. The limit is infinite until the sample is full,
   * and is then the highest hash in the sample.
   */
  #limit = Infinity;
  readonly #random: () => number;
  /**
   * For each relation that the replayed WAL has truncated or dropped, the first block that was removed. From that block
   * on, the pages stored before the replayed range no longer apply. An entry for a database covers all its pages.
   */
  readonly #cut = new Map<string, number>();
  /**
   * The databases that the replayed WAL created with STRATEGY FILE_COPY. Scrub cannot rebuild their pages, because the
   * WAL does not contain them.
   */
  readonly #copied = new Set<string>();

  constructor(options: ReplayOptions) {
    this.#options = options;
    this.#version = options.source.version;
    this.#random = randomFrom(options.seed);
  }

  async take(record: WalRecord): Promise<void> {
    for (const block of record.blocks) {
      if (block.fork !== FORK_MAIN) continue;
      const sampled = await this.#find(block);
      if (sampled !== undefined) this.#apply(sampled, record, block);
    }
    for (const change of impliedChanges(record, this.#version)) {
      if (change.kind === 'truncate-relation' && change.main) this.#remove(change.relation, change.blocks);
      else if (change.kind === 'drop-relation') this.#remove(change.relation, 0);
      else if (change.kind === 'drop-database') this.#removeDatabase(change.spc, change.db);
      else if (change.kind === 'copy-database') {
        this.#removeDatabase(change.spc, change.db, COPIED);
        this.#copied.add(`${change.spc}/${change.db}`);
      }
    }
  }

  result(endLsn: Lsn): Pick<Replayed, 'pages' | 'refused'> {
    const pages: ReplayedPage[] = [];
    const refused: { fork: RelationForkKey; blk: number; reason: string }[] = [];
    for (const { fork, blk, page, picked, isFromWalAlone, lastLsn, ...state } of this.#sampled.values()) {
      if (state.refused !== undefined) {
        refused.push({ fork, blk, reason: state.refused });
        continue;
      }
      if (picked !== undefined && picked.lsn !== lastLsn) pages.push({ fork, blk, ...picked, isFromWalAlone });
      // Also compare the page at the end of the replayed WAL range. At that LSN, it must be unchanged since the last
      // record that modified it, or all zeros if it was truncated or dropped.
      pages.push({ fork, blk, lsn: endLsn, page: state.isGone ? Buffer.alloc(BLOCK_SIZE) : page, isFromWalAlone });
    }
    return { pages, refused };
  }

  async #find({ spc, db, rel, fork, blk, ...block }: WalBlock): Promise<Sampled | undefined> {
    const name = `${spc}/${db}/${rel}/${blk}`;
    const known = this.#sampled.get(name);
    if (known !== undefined) return known;
    const hash = hashOf(this.#options.seed, spc, db, rel, blk);
    if (hash >= this.#limit) return undefined;
    const key = { spc, db, rel, fork };
    const isMade = block.willInit || (block.hasImage && block.applyImage);
    const isCut = blk >= (this.#cut.get(`${spc}/${db}/${rel}`) ?? Infinity) || this.#cut.has(`${spc}/${db}`);
    const isCopied = this.#copied.has(`${spc}/${db}`);
    const page = isMade || isCut ? Buffer.alloc(BLOCK_SIZE) : await this.#options.readBase(key, blk);
    const sampled: Sampled = {
      fork: key,
      blk,
      hash,
      page,
      isFromWalAlone: isMade || isCut,
      changes: 0,
      picked: undefined,
      lastLsn: 0,
      refused: isCopied && !isMade ? COPIED : undefined,
      isGone: false,
    };
    this.#sampled.set(name, sampled);
    this.#shrink();
    return sampled;
  }

  #apply(sampled: Sampled, record: WalRecord, block: WalBlock): void {
    if (block.willInit || (block.hasImage && block.applyImage)) {
      sampled.refused = undefined;
    }
    if (sampled.refused !== undefined) return;
    sampled.isGone = false;
    try {
      applyRecord(sampled.page, record, block.id, this.#version);
    } catch (error) {
      sampled.refused = (error as Error).message;
      return;
    }
    sampled.lastLsn = record.endLsn;
    sampled.changes++;
    if (this.#random() * sampled.changes < 1) sampled.picked = { lsn: record.endLsn, page: Buffer.from(sampled.page) };
  }

  #remove({ spc, db, rel }: { spc: number; db: number; rel: number }, blocks: number): void {
    const name = `${spc}/${db}/${rel}`;
    this.#cut.set(name, Math.min(blocks, this.#cut.get(name) ?? Infinity));
    for (const sampled of this.#sampled.values()) {
      const { fork, blk } = sampled;
      if (fork.rel === rel && fork.db === db && fork.spc === spc && blk >= blocks) this.#forget(sampled);
    }
  }

  /**
   * Marks as dropped all of a database's pages in scrub's sample. If these pages cannot be replayed any further,
   * `refused` gives the reason.
   */
  #removeDatabase(spc: number, db: number, refused?: string): void {
    this.#cut.set(`${spc}/${db}`, 0);
    for (const sampled of this.#sampled.values()) {
      if (sampled.fork.db !== db || sampled.fork.spc !== spc) continue;
      this.#forget(sampled);
      sampled.refused = refused;
    }
  }

  /**
   * Marks a page in scrub's sample as dropped. If a later WAL record writes the page again, replay starts from a page
   * of zeros.
   */
  #forget(sampled: Sampled): void {
    sampled.page = Buffer.alloc(BLOCK_SIZE);
    sampled.isGone = true;
    sampled.refused = undefined;
  }

  #shrink(): void {
    if (this.#sampled.size <= this.#options.sample) return;
    let highest: [string, Sampled] | undefined;
    let limit = 0;
    for (const entry of this.#sampled) {
      if (highest === undefined || entry[1].hash > highest[1].hash) {
        limit = Math.max(limit, highest?.[1].hash ?? 0);
        highest = entry;
      } else limit = Math.max(limit, entry[1].hash);
    }
    this.#sampled.delete(highest![0]);
    this.#limit = limit;
  }
}

/** Returns a hash of the arguments, in [0, 1). */
function hashOf(seed: number, ...parts: number[]): number {
  let hash = seed | 0;
  for (const part of parts) {
    hash = Math.imul(hash ^ (part | 0), 0x85ebca6b);
    hash = Math.imul(hash ^ (hash >>> 15), 0xc2b2ae35);
    hash ^= hash >>> 13;
  }
  return (hash >>> 0) / 2 ** 32;
}

/** Returns a seeded pseudo-random generator of numbers in [0, 1) (mulberry32). */
export function randomFrom(seed: number): () => number {
  let state = seed | 0;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), 1 | state);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}
