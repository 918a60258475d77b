/**
 * The C library's locales that the databases of a stopped cluster are in, and which of them this machine does not have: without its locale nobody can connect to a
 * database. Read from the rows of pg_database as they lie on the disk:
 *
 *   row          0   u32   oid                           (src/include/catalog/pg_database.h, up to here the same in 15 to 19)
 *                4   name  of 64 bytes, padded with zeroes
 *                96  text  datcollate, then datctype     (length with itself * 2 + 1 as one byte, then the bytes)
 *
 * Rows of databases that were dropped stay for a while. Their folders are gone.
 */
import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { decodeFilenodeMap, rowVersions } from '../../postgres/catalog/catalog-files.ts';

const PG_DATABASE_OID = 1262;
const NAME_END = 68;
const LOCALES_OFFSET = 96;

/** Names of databases, by locale. */
export function databaseLocales(dataDir: string): ReadonlyMap<string, readonly string[]> {
  const file = readFileSync(join(dataDir, 'global', String(sharedFilenode(dataDir, PG_DATABASE_OID))));
  const databases = new Map<string, Set<string>>();
  for (const row of rowVersions(file)) {
    if (!existsSync(join(dataDir, 'base', String(row.readUInt32LE(0))))) continue;
    const name = row.toString('utf8', 4, NAME_END).replace(/\0.*$/s, '');
    for (let at = LOCALES_OFFSET, i = 0; i < 2; i++) {
      const end = at + (row.readUInt8(at) >> 1);
      const locale = row.toString('utf8', at + 1, end);
      databases.set(locale, (databases.get(locale) ?? new Set()).add(name));
      at = end;
    }
  }
  return new Map(Array.from(databases, ([locale, names]) => [locale, [...names]]));
}

/** Where there is no program `locale` to ask, it counts as here. */
export function isLocaleHere(name: string): boolean {
  const { stderr } = spawnSync('locale', ['charmap'], { env: { ...process.env, LC_ALL: name }, encoding: 'utf8' });
  return !(stderr ?? '').includes('Cannot set');
}

function sharedFilenode(dataDir: string, oid: number): number {
  const map = readFileSync(join(dataDir, 'global', 'pg_filenode.map'));
  const filenode = decodeFilenodeMap(map).get(oid);
  if (filenode !== undefined) return filenode;
  throw new Error(`${dataDir}/global/pg_filenode.map has no entry for ${oid}`);
}
