/**
 * A basebackup: everything that a compute needs to start at an LSN, except relation pages.
 *
 * It is sent as a JSON header and one attachment:
 *
 *   control file   8192 bytes
 *   relations      n × 20 bytes: u32 tablespace, u32 database, u32 relation, u8 fork, u8 source fork, u16 zero,
 *                  u32 blocks
 *   files          their bytes, concatenated in the order of the header
 *
 * Integers are little-endian. The header has the lengths, which add up to the attachment's length.
 */

import assert from 'node:assert/strict';

import type { CheckPoint } from '../postgres/checkpoint.ts';
import { CONTROL_FILE_SIZE, decodeControlFile, encodeControlFile } from '../postgres/control-file.ts';
import type { ControlFileParameters } from '../postgres/control-file.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { Forks } from '../postgres/relation.ts';
import { UNLOGGED_PATH } from './files/decoding-files.ts';
import { nameOf, type SavedUnlogged } from './files/saved-unlogged.ts';

/** The identity and size of one relation fork in a basebackup. Its pages are not included. */
export interface BasebackupRelation {
  readonly spc: number;
  readonly db: number;
  readonly rel: number;
  readonly fork: number;
  /**
   * The relation fork that supplies this fork's pages. It equals `fork`, except for the main fork of an unlogged
   * relation, which begins as a copy of the init fork.
   */
  readonly sourceFork: number;
  readonly blocks: number;
  /** Set by the receiver, for a fork that a clean shutdown has stored (files/saved-unlogged.ts). */
  readonly isUnlogged?: true;
}

export interface BasebackupFile {
  /** The path of a basebackup file, relative to the Postgres data directory. */
  readonly path: string;
  readonly bytes: Buffer;
}

/**
 * A file whose contents the basebackup omits. The compute fetches its pages from the pageserver (api/pages.ts) when it
 * is first read.
 */
export interface AbsentFile {
  readonly path: string;
  readonly length: number;
}

interface BasebackupPosition {
  /** The LSN of the basebackup. It is the end of a complete record, and the compute writes its WAL from there on. */
  readonly lsn: Lsn;
  /** The start LSN of the WAL record that ends at `lsn`. The next WAL record must store this LSN as its xl_prev. */
  readonly prevRecordLsn: Lsn;
  readonly pgVersion: number;
  /**
   * The checkpoint data from which to build a shutdown checkpoint record at `lsn`. Four items still have their values
   * from the last checkpoint that Postgres wrote: the redo LSN, the Postgres timeline IDs, the time and
   * oldestActiveXid.
   */
  readonly checkPoint: CheckPoint;
  /** The settings that are recorded in pg_control. */
  readonly parameters: ControlFileParameters;
  /** The start LSN of the last checkpoint's record. */
  readonly checkpointLsn: Lsn;
  /**
   * If the last checkpoint is a shutdown checkpoint, the LSN at which its record ends. Otherwise 0. After a clean stop
   * of Postgres, it equals `lsn`.
   */
  readonly shutdownLsn: Lsn;
  /**
   * The tablespace and database OIDs of each database directory. The shared catalogs' directory `global` is included,
   * as tablespace 1664 and database 0.
   */
  readonly databases: readonly { readonly spc: number; readonly db: number }[];
  /** The SLRU segment files whose contents the basebackup omits, because Postgres does not read them at startup. */
  readonly absentFiles: readonly AbsentFile[];
}

export interface Basebackup extends BasebackupPosition {
  /** The control file that initdb wrote. */
  readonly controlFile: Buffer;
  /**
   * PG_VERSION files, filenode maps, two-phase state files, and the SLRU segments other than those listed in
   * `absentFiles`.
   */
  readonly files: readonly BasebackupFile[];
  /** The timeline's logical replication slots and the files that they need, for its primary. */
  readonly decodingFiles: readonly BasebackupFile[];
  /** Every existing relation fork, sorted. An unlogged relation has its init fork, and a main fork copied from it. */
  readonly relations: readonly BasebackupRelation[];
}

/** A basebackup as a starting compute uses it. Its statistics may be deflated (api/files/saved-statistics.ts). */
export interface StartBasebackup extends Omit<Basebackup, 'relations'> {
  readonly relations: Forks<BasebackupRelation>;
}

/**
 * The JSON header of an encoded basebackup. The control file, relation list and file contents follow in a binary
 * attachment.
 */
export interface BasebackupHeader extends BasebackupPosition {
  readonly relationCount: number;
  readonly files: readonly { readonly path: string; readonly length: number }[];
  /** The number of logical decoding files, which are the last entries of `files`. */
  readonly decodingFileCount: number;
}

const RELATION_SIZE = 20;

export function encodeBasebackup(backup: Basebackup): { header: BasebackupHeader; attachment: Buffer } {
  const { controlFile, decodingFiles, relations, ...position } = backup;
  const files = [...backup.files, ...decodingFiles];
  assert.equal(controlFile.length, CONTROL_FILE_SIZE, 'a control file is 8192 bytes');
  const table = Buffer.alloc(relations.length * RELATION_SIZE);
  const view = new DataView(table.buffer, table.byteOffset, table.length);
  relations.forEach((relation, i) => {
    const at = i * RELATION_SIZE;
    view.setUint32(at, relation.spc, true);
    view.setUint32(at + 4, relation.db, true);
    view.setUint32(at + 8, relation.rel, true);
    table[at + 12] = relation.fork;
    table[at + 13] = relation.sourceFork;
    view.setUint32(at + 16, relation.blocks, true);
  });
  const header: BasebackupHeader = {
    ...position,
    relationCount: relations.length,
    files: files.map(({ path, bytes }) => ({ path, length: bytes.length })),
    decodingFileCount: decodingFiles.length,
  };
  return { header, attachment: Buffer.concat([controlFile, table, ...files.map((file) => file.bytes)]) };
}

/**
 * Decodes a basebackup from its JSON header and binary attachment. The result's buffers share memory with the
 * attachment. Throws RangeError if the header does not match the attachment.
 */
export function decodeBasebackup(header: BasebackupHeader, attachment: Buffer): Basebackup {
  return withRelationList(decodeStartBasebackup(header, attachment));
}

/** Replaces the empty unlogged relations of a basebackup with the saved ones. */
export function withSavedUnlogged(basebackup: StartBasebackup, saved: SavedUnlogged | undefined): StartBasebackup {
  const decodingFiles = basebackup.decodingFiles.filter(({ path }) => path !== UNLOGGED_PATH);
  if (saved === undefined) return { ...basebackup, decodingFiles };
  const byRelation = Map.groupBy(saved.forks, nameOf);
  const relations: Forks<BasebackupRelation> = {
    forEach: (visit) =>
      basebackup.relations.forEach((relation) => {
        const forks = relation.fork === relation.sourceFork ? undefined : byRelation.get(nameOf(relation));
        if (forks?.[0]?.fork !== relation.fork) visit(relation);
        for (const { fork, blocks } of forks ?? [])
          visit({ ...relation, fork, sourceFork: fork, blocks, isUnlogged: true });
      }),
  };
  // A GiST index orders page splits by fake LSNs. Those must exceed the real LSNs that the stored pages have got.
  const unloggedLsn = Math.max(saved.unloggedLsn, basebackup.lsn);
  const controlFile = encodeControlFile({ ...decodeControlFile(basebackup.controlFile), unloggedLsn });
  return { ...basebackup, decodingFiles, relations, controlFile };
}

export function withRelationList(basebackup: StartBasebackup): Basebackup {
  const relations: BasebackupRelation[] = [];
  basebackup.relations.forEach((relation) => relations.push(relation));
  return { ...basebackup, relations };
}

/** Like `decodeBasebackup`, but decodes each relation fork only while it is visited. */
export function decodeStartBasebackup(header: BasebackupHeader, attachment: Buffer): StartBasebackup {
  const { relationCount, files: fileLengths, decodingFileCount, ...position } = header;
  const tableEnd = CONTROL_FILE_SIZE + relationCount * RELATION_SIZE;
  const length = fileLengths.reduce((sum, file) => sum + file.length, tableEnd);
  if (attachment.length !== length) {
    throw new RangeError(`basebackup attachment has ${attachment.length} bytes, but its header specifies ${length}`);
  }
  const view = new DataView(attachment.buffer, attachment.byteOffset, tableEnd);
  const relations: Forks<BasebackupRelation> = {
    forEach(visit) {
      for (let at = CONTROL_FILE_SIZE; at < tableEnd; at += RELATION_SIZE) {
        visit({
          spc: view.getUint32(at, true),
          db: view.getUint32(at + 4, true),
          rel: view.getUint32(at + 8, true),
          fork: view.getUint8(at + 12),
          sourceFork: view.getUint8(at + 13),
          blocks: view.getUint32(at + 16, true),
        });
      }
    },
  };
  let at = tableEnd;
  const files = fileLengths.map(({ path, length: fileLength }) => {
    const bytes = attachment.subarray(at, at + fileLength);
    at += fileLength;
    return { path, bytes };
  });
  const decodingFiles = files.splice(files.length - decodingFileCount);
  return { ...position, controlFile: attachment.subarray(0, CONTROL_FILE_SIZE), relations, files, decodingFiles };
}
