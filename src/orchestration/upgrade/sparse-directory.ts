/**
 * Writes the old data directory for pg_upgrade, which reads only catalogs and sequences. Every other relation file is
 * sparse, so the work does not depend on the size of the tables.
 *
 * pg_class says which files those are. The offsets in its rows are the same in all supported majors
 * (src/include/catalog/pg_class.h):
 *
 *    0  u32  oid
 *   84  u32  relam        0 for a sequence
 *   88  u32  relfilenode  0 if the filenode map has it
 */
import { utimesSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { Basebackup, BasebackupRelation } from '../../api/basebackup.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { decodeFilenodeMap, rowVersions } from '../../postgres/catalog/catalog-files.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT, databasePath, FORK_MAIN, relationSegmentPath } from '../../postgres/relation.ts';
import { toPgVersion } from '../../postgres/version.ts';
import {
  type DirectoryJob,
  FILES_AT_ONCE,
  FileWriter,
  PAGES_PER_REQUEST,
  readPages,
  relationFiles,
  writeRelationFile,
  writeSmallFiles,
} from '../storage/directory-writer.ts';

const PG_CLASS_OID = 1259;
const FIRST_NORMAL_OID = 16_384;
/** pg_largeobject and its index, which pg_upgrade links like user tables. */
const LARGE_OBJECT_OIDS: readonly number[] = [2613, 2683];

/**
 * Writes the old cluster's data directory for pg_upgrade, with sparse files in place of the user tables. Every relation
 * file gets the modification time 0, so that the pageserver can later verify that pg_upgrade did not write to it.
 */
export async function writeSparseDirectory(job: DirectoryJob, basebackup: Basebackup): Promise<void> {
  const pgVersion = toPgVersion(basebackup.pgVersion);
  const files = new FileWriter(job.user, { isDurable: false });
  writeSmallFiles(job, basebackup, files);
  const needed = new Map<number, ReadonlySet<number>>();
  for (const { spc, db } of basebackup.databases.filter((database) => database.db !== 0)) {
    const mapPath = `${databasePath(spc, db, pgVersion)}/pg_filenode.map`;
    const map = basebackup.files.find(({ path }) => path === mapPath)?.bytes;
    const relations = basebackup.relations.filter((relation) => relation.db === db);
    // A database that is still being created may have no `pg_filenode.map` yet.
    if (map !== undefined) needed.set(db, await neededFiles(job, decodeFilenodeMap(map), relations));
  }
  await forEachLimited(relationFiles(basebackup.relations), FILES_AT_ONCE, async ({ relation, segment, blocks }) => {
    const path = join(job.staging, relationSegmentPath({ ...relation, segment }, pgVersion));
    if (relation.db === 0 || needed.get(relation.db)?.has(relation.rel) === true) {
      await writeRelationFile(job, path, relation, segment * BLOCKS_PER_SEGMENT, blocks, files, () => {});
    } else {
      files.writeSparse(path, blocks * BLOCK_SIZE, []);
      await yieldToOthers();
    }
    utimesSync(path, 0, 0);
  });
}

/**
 * Returns the file numbers of a database's catalogs and sequences. It reads all `pg_class` row versions without
 * checking visibility. Dead rows may add extra numbers, which is harmless.
 */
async function neededFiles(
  job: DirectoryJob,
  mapped: ReadonlyMap<number, number>,
  relations: readonly BasebackupRelation[],
): Promise<ReadonlySet<number>> {
  const needed = new Set(mapped.values());
  const pgClass = relations.find(({ rel, fork }) => rel === mapped.get(PG_CLASS_OID) && fork === FORK_MAIN);
  if (pgClass === undefined) return needed;
  for (let blk = 0; blk < pgClass.blocks; blk += PAGES_PER_REQUEST) {
    const pages = await readPages(job, pgClass, blk, Math.min(PAGES_PER_REQUEST, pgClass.blocks - blk));
    for (const row of rowVersions(pages)) {
      const oid = row.readUInt32LE(0);
      const isCatalog = oid < FIRST_NORMAL_OID && !LARGE_OBJECT_OIDS.includes(oid);
      if (isCatalog || row.readUInt32LE(84) === 0) needed.add(row.readUInt32LE(88));
    }
  }
  return needed;
}
