/**
 * Verifies Strata's redo against Postgres.
 *
 * WAL written with wal_consistency_checking = all includes an image of every changed block, as it was on the primary
 * after the change. This module replays each record on pages that it keeps between records, and compares each page with
 * its image. It uses the same masks as a Postgres standby (verifyBackupPageConsistency in xlogrecovery.c). No data
 * directory is needed:
 * - An image that is marked for applying restores its page, so there is nothing to compare.
 * - If a record needs a page that has not been seen yet, the page is copied from the expected image and counted as
 *   trusted.
 * - If a page differs or redo fails, the mismatch is counted and the page is reset to the expected image. Each fault is
 *   thus counted once.
 *
 * It also checks two things that Postgres' own check masks:
 * - Visibility map bits. An extra bit is a fault only if no later record clears it, because the primary clears a bit
 *   before it writes that record. A missing bit is always a fault. CREATE DATABASE with WAL_LOG logs map pages with a
 *   hole over their bits, so every replay loses them. Such a page is unknown until its next image, which is trusted.
 * - PD_ALL_VISIBLE on heap pages, which determines whether the map's bits are ever cleared again.
 *
 * Records of unknown extensions and of tablespaces are unsupported, and are counted separately. Their applicable images
 * are still restored.
 *
 * WAL is read in bounded memory, and pages beyond `memoryPages` are spilled to a file.
 */

import { setImmediate } from 'node:timers/promises';

import { PD_ALL_VISIBLE, pageFlags, pageIsNew, setPageLsn } from '../../postgres/page.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { FORK_MAIN, FORK_VM } from '../../postgres/relation.ts';
import type { RelationKey } from '../../postgres/relation.ts';
import { RM_HEAP, RM_HEAP2, RM_MIN_CUSTOM, RM_TBLSPC, rmgrName } from '../../postgres/rmgr.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { WalError } from '../../postgres/wal/error.ts';
import { WalReader } from '../../postgres/wal/reader.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import type { Change } from '../ingest/change.ts';
import { NO_CHANGES } from '../ingest/change.ts';
import { impliedChanges } from '../ingest/implied-changes.ts';
import { IngestError } from '../ingest/ingest-error.ts';
import {
  HEAP_BLOCKS_PER_VISIBILITY_PAGE,
  applyDerived,
  clearVisibilityChanges,
  truncateVisibility,
} from '../redo/derived.ts';
import type { DerivedChange } from '../redo/derived.ts';
import { restoreImage } from '../redo/image.ts';
import { MaskError } from '../redo/masks.ts';
import { recordTypeName } from '../redo/record-type.ts';
import { RedoError } from '../redo/redo-error.ts';
import { applyRecord, maskPage, needsPriorPage } from '../redo/redo.ts';
import { findWalAfter } from './wal-after.ts';
import type { WalChunk, WalSource } from './wal-directory.ts';
import { VerifyPages } from './wal-verify-pages.ts';
import { addType, type Mismatch, newType, type TypeReport, type VerifyReport } from './wal-verify-report.ts';

const DEFAULT_MEMORY_PAGES = 32_768;
const DIFFERENCE_BYTES = 16;
const PAGE_HEADER_SIZE = 24;

export interface VerifyOptions {
  /** Verification stops at the first record that ends after this LSN. */
  readonly endLsn?: Lsn;
  /** The most pages (8 KiB each) to keep in memory. */
  readonly memoryPages?: number;
  /** Called with the progress periodically, and at the end. */
  readonly onProgress?: (progress: VerifyProgress) => void;
  /** Called when the verification ends, with the pages that redo has produced. */
  readonly onPages?: (pages: VerifyPages) => void;
  readonly signal?: AbortSignal;
}

export interface VerifyProgress {
  readonly lsn: Lsn;
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  readonly records: number;
  readonly mismatches: number;
}

/**
 * Replays and compares all records of the source. Differences go into the report; only errors from reading the source
 * are thrown.
 */
export async function verifyWal(source: WalSource, options: VerifyOptions = {}): Promise<VerifyReport> {
  const verifier = new Verifier(source, options);
  try {
    return await verifier.run();
  } finally {
    verifier.close();
  }
}

class Verifier {
  readonly #source: WalSource;
  readonly #options: VerifyOptions;
  readonly #version: PgVersion;
  readonly #pages: VerifyPages;
  readonly #types = new Map<number, TypeReport>();
  /**
   * The relations that were created in the WAL being verified. Any of their pages that no record has touched yet is
   * known to be all zeros.
   */
  readonly #created = new Set<string>();
  /**
   * The visibility map pages whose contents are unknown, because their last full-page image omitted the map bits as its
   * hole.
   */
  readonly #mapsWithoutBits = new Set<string>();
  /**
   * The visibility map bits that are set in the replayed page but not in Postgres' page, keyed by relation and heap
   * block. A later record must clear each bit. Otherwise its `mismatch` is reported.
   */
  readonly #pendingClears = new Map<string, { type: TypeReport; mismatch: Mismatch }>();
  readonly #replayed = Buffer.alloc(BLOCK_SIZE);
  readonly #expected = Buffer.alloc(BLOCK_SIZE);
  /** End of the last record verified. */
  #endLsn: Lsn;
  #records = 0;
  #mismatches = 0;

  constructor(source: WalSource, options: VerifyOptions) {
    this.#source = source;
    this.#options = options;
    this.#version = source.version;
    this.#endLsn = source.startLsn;
    this.#pages = new VerifyPages(options.memoryPages ?? DEFAULT_MEMORY_PAGES);
  }

  close(): void {
    this.#pages.close();
  }

  async run(): Promise<VerifyReport> {
    const reader = new WalReader(this.#source.startLsn, this.#version, { anyTimeline: true });
    const limit = this.#options.endLsn ?? Infinity;
    let stoppedBy: WalError | undefined;
    let isLimited = false;
    let resumesAtLsn: Lsn | undefined;
    for await (const chunk of this.#source.chunks) {
      this.#options.signal?.throwIfAborted();
      if (stoppedBy === undefined) {
        try {
          isLimited = !this.#verifyChunk(reader, chunk, limit);
        } catch (error) {
          if (!(error instanceof WalError)) throw error;
          stoppedBy = error;
        }
        this.#progress();
      }
      if (isLimited) break;
      if (stoppedBy !== undefined) {
        resumesAtLsn = findWalAfter(
          { goodUntil: reader.position, errorLsn: stoppedBy.lsn },
          chunk.lsn,
          chunk.bytes,
          this.#version,
        );
        if (resumesAtLsn !== undefined) break;
      }
      await setImmediate();
    }
    // Report the LSN at which valid WAL resumes after verification stopped, if it does. If the search above found no
    // such WAL, but a segment file is missing, report the LSN at which WAL continues after that file.
    if (!isLimited) resumesAtLsn ??= this.#source.resumesAtLsn;
    this.#settlePendingClears();
    this.#progress();
    this.#options.onPages?.(this.#pages);
    return this.#report(stoppedBy?.message, resumesAtLsn);
  }

  /** Verifies the records of a chunk. Returns false once `limit` is reached. */
  #verifyChunk(reader: WalReader, chunk: WalChunk, limit: Lsn): boolean {
    reader.push(chunk.lsn, chunk.bytes);
    for (let record = reader.next(); record !== undefined; record = reader.next()) {
      if (record.endLsn > limit) return false;
      this.#verifyRecord(record);
    }
    return true;
  }

  #verifyRecord(record: WalRecord): void {
    this.#records++;
    const type = this.#typeOf(record);
    type.records++;
    for (const change of this.#changesOf(record, type)) this.#applyChange(change);
    for (const block of record.blocks) this.#verifyBlock(record, block, type);
    this.#endLsn = record.endLsn;
  }

  #verifyBlock(record: WalRecord, block: WalBlock, type: TypeReport): void {
    const fork = forkName(block, block.fork);
    let page = this.#pages.get(fork, block.blk);
    if (page === undefined) {
      page = Buffer.alloc(BLOCK_SIZE);
      const isKnown = this.#created.has(relationName(block)) && !this.#mapsWithoutBits.has(`${fork}/${block.blk}`);
      if (needsPriorPage(record, block.id) && !isKnown) {
        if (!block.hasImage) {
          type.unchecked++;
          return;
        }
        if (block.fork === FORK_VM) this.#mapsWithoutBits.delete(`${fork}/${block.blk}`);
        restoreImage(page, record, block);
        if (!pageIsNew(page)) setPageLsn(page, record.endLsn);
        this.#pages.set(fork, block.blk, page);
        type.trusted++;
        return;
      }
      this.#pages.set(fork, block.blk, page);
    }
    try {
      applyRecord(page, record, block.id, this.#version);
    } catch (error) {
      if (!(error instanceof RedoError)) throw error;
      // Count a redo failure as a mismatch, unless the record is of a type that Strata does not support. Such a record
      // has already been counted as unsupported.
      if (!isRefused(record)) this.#mismatch(type, { ...placeOf(record, block), reason: error.message });
      this.#takeExpected(record, block, fork, page);
      return;
    }
    if (!block.hasImage) type.unchecked++;
    else if (block.applyImage) {
      type.restored++;
      if (block.fork === FORK_VM && block.holeLength > 0) this.#forgetMap(fork, block.blk);
    } else this.#compare(record, block, type, fork, page);
  }

  #compare(record: WalRecord, block: WalBlock, type: TypeReport, fork: string, page: Buffer): void {
    type.compared++;
    const { blk } = block;
    page.copy(this.#replayed);
    restoreImage(this.#expected, record, block);
    const reason =
      this.#compareVisibilityBits(record, block, type) ??
      (block.fork === FORK_MAIN && (record.rmid === RM_HEAP || record.rmid === RM_HEAP2)
        ? compareAllVisible(this.#replayed, this.#expected)
        : undefined);
    if (reason === undefined && this.#replayed.equals(this.#expected)) return;
    const masked = maskBoth(this.#replayed, this.#expected, record.rmid, blk, this.#version);
    if (reason === undefined && masked === undefined && this.#replayed.equals(this.#expected)) return;
    this.#mismatch(type, {
      ...placeOf(record, block),
      reason: reason ?? masked ?? 'the page differs',
      ...difference(this.#replayed, this.#expected),
    });
    this.#takeExpected(record, block, fork, page);
  }

  /**
   * Compares the bits of a replayed visibility map page with those in the record's image of that page. Returns a
   * description of a bit that Postgres set but redo did not, if any.
   */
  #compareVisibilityBits(record: WalRecord, block: WalBlock, type: TypeReport): string | undefined {
    if (block.fork !== FORK_VM) return undefined;
    let lost: string | undefined;
    for (let at = PAGE_HEADER_SIZE; at < BLOCK_SIZE; at++) {
      const ours = this.#replayed[at]!;
      const theirs = this.#expected[at]!;
      if (ours === theirs) continue;
      for (let slot = 0; slot < 4; slot++) {
        const have = (ours >> (slot * 2)) & 3;
        const want = (theirs >> (slot * 2)) & 3;
        if (have === want) continue;
        const heapBlock = block.blk * HEAP_BLOCKS_PER_VISIBILITY_PAGE + (at - PAGE_HEADER_SIZE) * 4 + slot;
        const what = `visibility of heap block ${heapBlock} is ${have}, the primary had ${want}`;
        if ((want & ~have) !== 0) lost ??= what;
        else this.#awaitClear(block, heapBlock, type, { ...placeOf(record, block), reason: what, offset: at });
      }
    }
    return lost;
  }

  #awaitClear(relation: RelationKey, heapBlock: number, type: TypeReport, mismatch: Mismatch): void {
    const key = `${relationName(relation)}/${heapBlock}`;
    if (!this.#pendingClears.has(key)) this.#pendingClears.set(key, { type, mismatch });
  }

  #settlePendingClears(): void {
    for (const { type, mismatch } of this.#pendingClears.values()) this.#mismatch(type, mismatch);
  }

  #takeExpected(record: WalRecord, block: WalBlock, fork: string, page: Buffer): void {
    if (!block.hasImage) {
      this.#pages.delete(fork, block.blk);
      return;
    }
    restoreImage(page, record, block);
    if (!pageIsNew(page)) setPageLsn(page, record.endLsn);
  }

  #changesOf(record: WalRecord, type: TypeReport): readonly Change[] {
    try {
      return impliedChanges(record, this.#version);
    } catch (error) {
      if (!(error instanceof IngestError)) throw error;
      if (isRefused(record)) type.refused++;
      else this.#mismatch(type, { lsn: record.startLsn, reason: error.message });
      return NO_CHANGES;
    }
  }

  #applyChange(change: Change): void {
    switch (change.kind) {
      case 'clear-visibility':
        for (const { heapBlock } of change.clears) {
          if (this.#pendingClears.size > 0) this.#pendingClears.delete(`${relationName(change.relation)}/${heapBlock}`);
        }
        for (const derived of clearVisibilityChanges(change.clears)) this.#applyDerived(change.relation, derived);
        return;
      case 'create-fork':
        this.#dropFork(change.fork, change.fork.fork);
        if (change.fork.fork === FORK_MAIN) this.#created.add(relationName(change.fork));
        return;
      case 'truncate-relation':
        this.#truncate(change.relation, change);
        return;
      case 'drop-relation':
        for (let fork = FORK_MAIN; fork <= 3; fork++) this.#dropFork(change.relation, fork);
        this.#created.delete(relationName(change.relation));
        this.#forgetPendingClears(`${relationName(change.relation)}/`);
        deleteByPrefix(this.#mapsWithoutBits, `${relationName(change.relation)}/`);
        return;
      case 'copy-database':
      case 'drop-database':
        this.#pages.drop(`${change.spc}/${change.db}/`);
        for (const names of [this.#created, this.#mapsWithoutBits])
          deleteByPrefix(names, `${change.spc}/${change.db}/`);
        this.#forgetPendingClears(`${change.spc}/${change.db}/`);
        return;
    }
  }

  #truncate(relation: RelationKey, change: { blocks: number; main: boolean; visibility: boolean }): void {
    if (change.main) this.#pages.truncate(forkName(relation, FORK_MAIN), change.blocks);
    if (!change.visibility) return;
    const { mapBlocks, change: derived } = truncateVisibility(change.blocks);
    this.#pages.truncate(forkName(relation, FORK_VM), mapBlocks);
    if (derived !== undefined) this.#applyDerived(relation, derived);
    this.#forgetPendingClears(`${relationName(relation)}/`);
  }

  /** Applies a change to a visibility map page. Does nothing if the verifier has no copy of that page. */
  #applyDerived(relation: RelationKey, change: DerivedChange): void {
    const page = this.#pages.get(forkName(relation, FORK_VM), change.page);
    if (page !== undefined) applyDerived(page, change.subtype, change.payload);
  }

  #forgetMap(fork: string, blk: number): void {
    this.#pages.delete(fork, blk);
    this.#mapsWithoutBits.add(`${fork}/${blk}`);
  }

  #dropFork(relation: RelationKey, fork: number): void {
    this.#pages.truncate(forkName(relation, fork), 0);
  }

  #forgetPendingClears(prefix: string): void {
    deleteByPrefix(this.#pendingClears, prefix);
  }

  #mismatch(type: TypeReport, mismatch: Mismatch): void {
    type.mismatches++;
    this.#mismatches++;
    type.firstMismatch ??= mismatch;
  }

  #typeOf(record: WalRecord): TypeReport {
    const key = (record.rmid << 8) | (record.info & 0xf0);
    let type = this.#types.get(key);
    if (type === undefined) {
      type = newType(rmgrName(record.rmid), recordTypeName(record, this.#version));
      this.#types.set(key, type);
    }
    return type;
  }

  #progress(): void {
    const { startLsn, endLsn } = this.#source;
    this.#options.onProgress?.({
      lsn: this.#endLsn,
      startLsn,
      endLsn,
      records: this.#records,
      mismatches: this.#mismatches,
    });
  }

  #report(stoppedBy: string | undefined, resumesAtLsn: Lsn | undefined): VerifyReport {
    const byName = new Map<string, TypeReport>();
    for (const type of this.#types.values()) {
      const name = `${type.rmgr}/${type.type}`;
      const same = byName.get(name);
      if (same === undefined) byName.set(name, { ...type });
      else addType(same, type);
    }
    const types = [...byName.values()];
    const total = newType('', '');
    for (const type of types) addType(total, type);
    return {
      version: this.#version,
      startLsn: this.#source.startLsn,
      endLsn: this.#endLsn,
      stoppedBy,
      resumesAtLsn,
      records: this.#records,
      compared: total.compared,
      restored: total.restored,
      trusted: total.trusted,
      unchecked: total.unchecked,
      refused: total.refused,
      mismatches: total.mismatches,
      types,
      visibilityBitsLeft: this.#pendingClears.size,
    };
  }
}

/**
 * Returns true for records that Strata does not support: those of custom resource managers and of tablespaces. A
 * failure to replay them is not a bug in redo.
 */
function isRefused(record: WalRecord): boolean {
  return record.rmid >= RM_MIN_CUSTOM || record.rmid === RM_TBLSPC;
}

function deleteByPrefix(names: Set<string> | Map<string, unknown>, prefix: string): void {
  for (const name of names.keys()) if (name.startsWith(prefix)) names.delete(name);
}

function relationName(relation: RelationKey): string {
  return `${relation.spc}/${relation.db}/${relation.rel}`;
}

function forkName(relation: RelationKey, fork: number): string {
  return `${relation.spc}/${relation.db}/${relation.rel}/${fork}`;
}

function placeOf(record: WalRecord, block: WalBlock): Omit<Mismatch, 'reason'> {
  const { id, spc, db, rel, fork, blk } = block;
  return { lsn: record.startLsn, block: { id, spc, db, rel, fork, blk } };
}

function compareAllVisible(replayed: Buffer, expected: Buffer): string | undefined {
  const ours = (pageFlags(replayed) & PD_ALL_VISIBLE) !== 0;
  const theirs = (pageFlags(expected) & PD_ALL_VISIBLE) !== 0;
  return ours === theirs ? undefined : `PD_ALL_VISIBLE is ${ours}, the primary had ${theirs}`;
}

/**
 * Masks the bytes that may legitimately differ between the replayed and the expected page, as wal_consistency_checking
 * does. Returns the error message if either page cannot be masked.
 */
function maskBoth(
  replayed: Buffer,
  expected: Buffer,
  rmid: number,
  blk: number,
  version: PgVersion,
): string | undefined {
  try {
    maskPage(replayed, rmid, blk, version);
    maskPage(expected, rmid, blk, version);
    return undefined;
  } catch (error) {
    if (error instanceof MaskError || error instanceof RangeError) return error.message;
    throw error;
  }
}

function difference(found: Buffer, expected: Buffer): Pick<Mismatch, 'offset' | 'expected' | 'found'> {
  let offset = 0;
  while (offset < BLOCK_SIZE && found[offset] === expected[offset]) offset++;
  if (offset === BLOCK_SIZE) return {};
  const end = offset + DIFFERENCE_BYTES;
  return {
    offset,
    expected: expected.subarray(offset, end).toString('hex'),
    found: found.subarray(offset, end).toString('hex'),
  };
}
