/** Reads which rows of users' files a WAL record changes. pageserver/redo/heap.ts and heap2.ts have the layouts. */
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { RM_HEAP, RM_HEAP2, RM_SEQ } from '../../postgres/rmgr.ts';
import { findBlock, type WalRecord } from '../../postgres/wal/record.ts';

export interface HeapChange {
  /** `retract` takes back an insert that has met a conflict (INSERT … ON CONFLICT). */
  readonly kind: 'insert' | 'update' | 'delete' | 'retract';
  /** The ctid in the file of the record's first block. An update has the new one here. */
  readonly location: string;
  readonly oldLocation?: string;
}

const [OPERATION, INIT_PAGE] = [0x70, 0x80];
const [INSERT, DELETE, UPDATE, HOT_UPDATE, MULTI_INSERT] = [0x00, 0x10, 0x20, 0x40, 0x50];
const DELETE_IS_SUPER = 0x08;
/** pg_statistic, pg_statistic_ext_data and their TOAST tables, which automatic ANALYZE writes. */
const STATISTICS_FILES: readonly number[] = [2619, 2840, 3429, 3430];

/**
 * Returns true if the record changes a row, a large object, a sequence or the schema. The shared catalogs do not count,
 * because an operator changes them to stop the application.
 */
export function changesData(record: WalRecord): boolean {
  if (record.rmid === RM_SEQ) return true;
  const file = changedFile(record);
  return file !== 0 && record.blocks[0]!.db !== 0 && !STATISTICS_FILES.includes(file);
}

export function heapChanges(record: WalRecord): HeapChange[] {
  if (changedFile(record) < FIRST_NORMAL_OID) return [];
  const { info, bytes, mainOffset } = record;
  const [block, u16] = [record.blocks[0]!, (at: number): number => bytes.readUInt16LE(mainOffset + at)];
  const at = (item: number, page = block): string => `(${page.blk},${item})`;
  switch (info & OPERATION) {
    case INSERT:
      return [{ kind: 'insert', location: at(u16(0)) }];
    case DELETE:
      return [{ kind: bytes[mainOffset + 7]! & DELETE_IS_SUPER ? 'retract' : 'delete', location: at(u16(4)) }];
    case MULTI_INSERT:
      return Array.from({ length: u16(2) }, (_, i) => ({
        kind: 'insert',
        location: at(info & INIT_PAGE ? i + 1 : u16(4 + 2 * i)),
      }));
    default: {
      // Further blocks can belong to the visibility map.
      const other = findBlock(record, 1);
      const oldLocation = at(u16(4), other?.fork === block.fork ? other : block);
      return [{ kind: 'update', location: at(u16(12)), oldLocation }];
    }
  }
}

/** Returns the number of the file in which the record changes a row, or else 0. */
function changedFile({ rmid, info, blocks }: WalRecord): number {
  const operation = info & OPERATION;
  const isChange =
    rmid === RM_HEAP
      ? operation <= UPDATE || operation === HOT_UPDATE
      : rmid === RM_HEAP2 && operation === MULTI_INSERT;
  return isChange ? blocks[0]!.rel : 0;
}
