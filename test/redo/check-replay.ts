/**
 * Checks Strata's redo by replaying the WAL in a directory, on pages in memory. Each replayed page must equal the
 * expected image that `wal_consistency_checking` put into the WAL. The comparison ignores the bytes that Postgres
 * ignores in its own check.
 *
 * If the first record for a page neither restores an image nor initializes the page, there is nothing to replay it on.
 * The expected image then becomes the page's starting contents, and the report counts the page as `trusted` instead of
 * `compared`.
 */

import assert from 'node:assert/strict';
import { existsSync, readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';

import { restoreImage } from '../../src/pageserver/redo/image.ts';
import { formatLsn, parseWalFileName } from '../../src/postgres/lsn.ts';
import type { Lsn } from '../../src/postgres/lsn.ts';
import { pageLsn, setPageLsn } from '../../src/postgres/page.ts';
import { RM_XLOG, rmgrName } from '../../src/postgres/rmgr.ts';
import type { PgVersion } from '../../src/postgres/version.ts';
import { WalReader } from '../../src/postgres/wal/reader.ts';
import type { WalBlock, WalRecord } from '../../src/postgres/wal/record.ts';
import { indexRecordTypes, typeName } from '../../src/pageserver/redo/index-tuple.ts';
import { recordWal } from './recorded-wal.ts';
import type { WorkloadSessions } from './recorded-wal.ts';

export interface AccessMethodRedo {
  readonly redo: (page: Buffer, record: WalRecord, blockId: number, version: PgVersion) => boolean;
  readonly mask: (page: Buffer, blk: number, version: PgVersion) => void;
  /**
   * Applies the part of a WAL record's change that its full-page image does not include. It runs after the page was
   * restored from that image.
   */
  readonly redoOnImage?: (page: Buffer, record: WalRecord, blockId: number, version: PgVersion) => boolean;
  /**
   * Hides the page bytes to ignore when a replayed page is compared with Postgres' data file. It hides fewer bytes than
   * `mask`, which is for the page images in the WAL. Those images lack the fields that Postgres sets after writing the
   * record, but the data file has them.
   */
  readonly fileMask?: (page: Buffer, blk: number, version: PgVersion) => void;
}

export interface TypeCounts {
  records: number;
  blocks: number;
  compared: number;
  trusted: number;
  restored: number;
}

export interface ReplayReport {
  readonly counts: ReadonlyMap<string, TypeCounts>;
  readonly mismatches: readonly string[];
  /**
   * The final contents of each replayed page, keyed by `tablespace/database/relation/fork/block`. Each entry also names
   * the resource manager whose WAL record last changed the page.
   */
  readonly pages: ReadonlyMap<string, ReplayedPage>;
}

interface ReplayedPage {
  readonly page: Buffer;
  readonly rmid: number;
}

/**
 * Replays the WAL in `directory` to check Strata's redo. `methods` has the redo functions by resource manager ID.
 * Records of other resource managers are skipped, except for full-page image records.
 */
export function checkReplay(
  directory: string,
  startLsn: Lsn,
  version: PgVersion,
  methods: ReadonlyMap<number, AccessMethodRedo>,
): ReplayReport {
  const pages = new Map<string, ReplayedPage>();
  const counts = new Map<string, TypeCounts>();
  const mismatches: string[] = [];
  for (const record of readRecords(directory, startLsn, version)) {
    const method = methods.get(record.rmid);
    if (method === undefined && record.rmid !== RM_XLOG) continue;
    const type = `${rmgrName(record.rmid)}/${typeName(record)}`;
    let count = counts.get(type);
    if (count === undefined)
      counts.set(type, (count = { records: 0, blocks: 0, compared: 0, trusted: 0, restored: 0 }));
    count.records++;
    for (const block of record.blocks) {
      count.blocks++;
      const key = `${block.spc}/${block.db}/${block.rel}/${block.fork}/${block.blk}`;
      try {
        const wrong = replayBlock(pages, key, record, block, method, count, version);
        if (wrong !== undefined)
          mismatches.push(`${type} at ${formatLsn(record.startLsn)} block ${block.id} (${key}): ${wrong}`);
      } catch (error) {
        mismatches.push(`${type} at ${formatLsn(record.startLsn)} block ${block.id} (${key}): ${String(error)}`);
        if (block.hasImage) pages.set(key, { page: imageOf(record, block), rmid: record.rmid });
      }
    }
  }
  return { counts, mismatches, pages };
}

export function* readRecords(directory: string, startLsn: Lsn, version: PgVersion): Generator<WalRecord> {
  const reader = new WalReader(startLsn, version);
  for (const name of readdirSync(directory).sort()) {
    const segment = parseWalFileName(name);
    if (segment === undefined || segment.startLsn + 16 * 1024 * 1024 <= startLsn) continue;
    const bytes = readFileSync(join(directory, name));
    const skip = Math.max(0, startLsn - segment.startLsn);
    reader.push(segment.startLsn + skip, bytes.subarray(skip));
    for (;;) {
      let record: WalRecord | undefined;
      try {
        record = reader.next();
      } catch {
        // A read error means the end of the WAL, because the rest of the preallocated segment has no valid record.
        return;
      }
      if (record === undefined) break;
      yield record;
    }
  }
}

function replayBlock(
  pages: Map<string, ReplayedPage>,
  key: string,
  record: WalRecord,
  block: WalBlock,
  method: AccessMethodRedo | undefined,
  count: TypeCounts,
  version: PgVersion,
): string | undefined {
  if (block.applyImage) {
    const page = imageOf(record, block);
    setPageLsn(page, record.endLsn);
    method?.redoOnImage?.(page, record, block.id, version);
    pages.set(key, { page, rmid: record.rmid });
    count.restored++;
    return undefined;
  }
  if (method === undefined) return undefined;
  let page = pages.get(key)?.page;
  if (block.willInit) page = Buffer.alloc(8192);
  if (page === undefined) {
    if (!block.hasImage) return 'its page was never seen and the record has no image';
    const image = imageOf(record, block);
    setPageLsn(image, record.endLsn);
    pages.set(key, { page: image, rmid: record.rmid });
    count.trusted++;
    return undefined;
  }
  pages.set(key, { page, rmid: record.rmid });
  if (method.redo(page, record, block.id, version)) setPageLsn(page, record.endLsn);
  if (!block.hasImage) return undefined;
  count.compared++;
  const expected = imageOf(record, block);
  const raw = Buffer.from(expected);
  const found = Buffer.from(page);
  method.mask(expected, block.blk, version);
  method.mask(found, block.blk, version);
  if (expected.equals(found)) return undefined;
  const differing: number[] = [];
  for (let i = 0; i < 8192; i++) if (expected[i] !== found[i]) differing.push(i);
  const at = differing[0] ?? 0;
  pages.set(key, { page: raw, rmid: record.rmid });
  return (
    `${differing.length} bytes differ from byte ${at} on: expected ` +
    `${expected.subarray(at, at + 16).toString('hex')}, found ${found.subarray(at, at + 16).toString('hex')}`
  );
}

/**
 * Compares the replayed pages with the files that Postgres wrote at shutdown. Contents are compared after masking the
 * bytes that redo need not reproduce. Page LSNs are compared separately, because the masks hide them. Skips pages that
 * were last changed by a resource manager other than `rmid`. Returns the differences and the number of pages compared.
 */
export function compareWithFiles(
  pages: ReadonlyMap<string, ReplayedPage>,
  baseDirectory: string,
  rmid: number,
  method: AccessMethodRedo,
  version: PgVersion,
): { compared: number; differences: string[] } {
  const files = new Map<string, Buffer | undefined>();
  const differences: string[] = [];
  let compared = 0;
  for (const [key, { page, rmid: changedBy }] of pages) {
    const [, db, rel, fork, blk] = key.split('/').map(Number);
    if (changedBy !== rmid || fork !== 0 || blk === undefined) continue;
    const path = join(baseDirectory, `${db}/${rel}`);
    if (!files.has(path)) files.set(path, existsSync(path) ? readFileSync(path) : undefined);
    const expected = files.get(path)?.subarray(blk * 8192, blk * 8192 + 8192);
    if (expected === undefined || expected.length !== 8192) continue;
    // Skip pages without an LSN. SP-GiST can reinitialize an empty page without writing WAL, and then leave it unused.
    if (pageLsn(expected) === 0) continue;
    compared++;
    if (pageLsn(expected) !== pageLsn(page)) {
      differences.push(`page ${key} has LSN ${formatLsn(pageLsn(page))}, in its file ${formatLsn(pageLsn(expected))}`);
    }
    const found = Buffer.from(page);
    const wanted = Buffer.from(expected);
    const mask = method.fileMask ?? method.mask;
    mask(found, blk, version);
    mask(wanted, blk, version);
    if (!found.equals(wanted)) differences.push(`page ${key} differs from its file`);
  }
  return { compared, differences };
}

function imageOf(record: WalRecord, block: WalBlock): Buffer {
  const page = Buffer.alloc(8192);
  restoreImage(page, record, block);
  return page;
}

/**
 * Runs a workload, and asserts that Strata's redo reproduces every page changed by the WAL records of resource manager
 * `rmid`. Also asserts that the workload produced every record type of that resource manager, except those in `absent`.
 */
export async function assertReplays(
  rmid: number,
  method: AccessMethodRedo,
  workload: (sessions: WorkloadSessions) => Promise<void>,
  options: { readonly absent?: readonly string[]; readonly settings?: string } = {},
): Promise<void> {
  const absent = options.absent ?? [];
  using wal = await recordWal(workload, { settings: options.settings });
  const report = checkReplay(wal.directory, wal.startLsn, wal.version, new Map([[rmid, method]]));
  assert.deepEqual(report.mismatches.slice(0, 5), []);
  const prefix = `${rmgrName(rmid)}/`;
  const expected = indexRecordTypes().filter((type) => type.startsWith(prefix) && !absent.includes(type));
  assert.deepEqual(
    expected.filter((type) => !report.counts.has(type)),
    [],
    'types that never appeared',
  );
  let compared = 0;
  for (const count of report.counts.values()) compared += count.compared;
  assert.ok(compared > 100, `${compared} pages were compared`);

  const files = compareWithFiles(report.pages, join(wal.directory, '..', 'base'), rmid, method, wal.version);
  assert.deepEqual(files.differences.slice(0, 5), []);
  assert.ok(files.compared > 10, `${files.compared} pages were compared with files`);
}
