/**
 * Decodes MultiXact records, which create and truncate offset and member pages, and add multixacts to them.
 *
 *   zero offsets page, zero members page: the page number, 4 bytes up to Postgres 16 and 8 bytes from 17
 *   create    u32 multixact, u32 offset of its first member, i32 member count, then per member u32 xid, u32 status
 *   truncate  u32 database, u32 start and u32 end of the removed multixacts, then the same for member offsets
 *
 * From Postgres 19, offsets have 64 bits:
 *
 *   create    u32 multixact, 4 bytes of padding, u64 offset, then the count and the members as before
 *   truncate  u32 database, u32 oldest remaining multixact, u64 its offset
 *
 * (Postgres: multixact.h, multixact_redo, PerformMembersTruncation, PerformOffsetsTruncation.)
 */

import { versionFacts } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { XLR_RMGR_INFO_MASK, mainData } from '../../postgres/wal/record.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { SLRU } from '../key.ts';
import {
  MULTIXACT_MEMBERS_PER_PAGE,
  advanceMultixactOffset,
  multixactMemberChanges,
  multixactOffsetChanges,
  multixactOffsetsPerPage,
} from '../redo/derived.ts';
import type { DerivedChange, MultixactMember } from '../redo/derived.ts';
import { IngestError } from './ingest-error.ts';
import { readPageNumber } from './clog.ts';
import { PAGES_PER_SLRU_SEGMENT } from './slru.ts';
import type { Change } from './change.ts';

const ZERO_OFFSETS_PAGE = 0x00;
const ZERO_MEMBERS_PAGE = 0x10;
const CREATE = 0x20;
const TRUNCATE = 0x30;

const FIRST_MULTIXACT = 1;
const MAX_MULTIXACT = 0xffffffff;

export function multixactChanges(record: WalRecord, version: PgVersion): readonly Change[] {
  const main = mainData(record);
  switch (record.info & XLR_RMGR_INFO_MASK) {
    case ZERO_OFFSETS_PAGE:
      return [{ kind: 'zero-slru-page', slru: SLRU.multixactOffsets, page: readPageNumber(main, version).page }];
    case ZERO_MEMBERS_PAGE:
      return [{ kind: 'zero-slru-page', slru: SLRU.multixactMembers, page: readPageNumber(main, version).page }];
    case CREATE:
      return create(main, version);
    case TRUNCATE:
      return truncate(main, version);
    default:
      throw IngestError.unknownRecord(record);
  }
}

function create(main: Buffer, version: PgVersion): readonly Change[] {
  const multi = main.readUInt32LE(0);
  const isWide = versionFacts(version).multixactOffsetBytes === 8;
  const offset = isWide ? Number(main.readBigUInt64LE(8)) : main.readUInt32LE(4);
  const rest = main.subarray(isWide ? 16 : 8);
  const count = rest.readInt32LE(0);
  const members: MultixactMember[] = [];
  for (let i = 0; i < count; i++) {
    members.push({ xid: rest.readUInt32LE(4 + i * 8), status: rest.readUInt32LE(8 + i * 8) });
  }
  return [
    ...onPages(SLRU.multixactOffsets, multixactOffsetChanges(multi, offset, count, version)),
    ...onPages(SLRU.multixactMembers, multixactMemberChanges(offset, members, version)),
    { kind: 'next-multixact', multi: nextMultixact(multi), offset: advanceMultixactOffset(offset, count, version) },
    { kind: 'xids', xids: members.map((member) => member.xid) },
  ];
}

function truncate(main: Buffer, version: PgVersion): readonly Change[] {
  const db = main.readUInt32LE(0);
  const isWide = versionFacts(version).multixactOffsetBytes === 8;
  const oldestMulti = main.readUInt32LE(isWide ? 4 : 8);
  // As Postgres does, compute the truncation's cutoff page from the multixact just before the oldest remaining one. The
  // oldest remaining multixact might not have been created yet, in which case its page might not exist.
  const cutoff = oldestMulti === FIRST_MULTIXACT ? MAX_MULTIXACT : oldestMulti - 1;
  const cutoffPage = Math.floor(cutoff / multixactOffsetsPerPage(version));
  return [
    { kind: 'oldest-multixact', multi: oldestMulti, db },
    ...(isWide ? [truncateMembers(main)] : dropMemberSegments(main)),
    { kind: 'truncate-slru', slru: SLRU.multixactOffsets, cutoffPage },
  ];
}

function truncateMembers(main: Buffer): Change {
  const cutoffPage = Math.floor(Number(main.readBigUInt64LE(8)) / MULTIXACT_MEMBERS_PER_PAGE);
  return { kind: 'truncate-slru', slru: SLRU.multixactMembers, cutoffPage };
}

function dropMemberSegments(main: Buffer): readonly Change[] {
  const changes: Change[] = [];
  const lastSegment = memberSegment(0xffffffff);
  const endSegment = memberSegment(main.readUInt32LE(16));
  for (let segment = memberSegment(main.readUInt32LE(12)); segment !== endSegment;) {
    changes.push({ kind: 'drop-slru-segment', slru: SLRU.multixactMembers, segment });
    segment = segment === lastSegment ? 0 : segment + 1;
  }
  return changes;
}

function nextMultixact(multi: number): number {
  return multi === MAX_MULTIXACT ? FIRST_MULTIXACT : multi + 1;
}

function memberSegment(offset: number): number {
  return Math.floor(offset / MULTIXACT_MEMBERS_PER_PAGE / PAGES_PER_SLRU_SEGMENT);
}

function onPages(slru: number, changes: readonly DerivedChange[]): Change[] {
  return changes.map((change) => ({ kind: 'change-slru-page', slru, change }));
}
