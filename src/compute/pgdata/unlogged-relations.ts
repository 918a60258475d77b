/**
 * Moves unlogged relations from a kept cache that cannot be reused into the new data directory, if the branch has not
 * changed since the suspend. It is for the caches of releases before 0.20.0, which stored no unlogged relations.
 *
 * Either all of them are moved or none, because a table must match its indexes. None are moved if the manifest shows a
 * change to one of their files, to the page map or to the control file.
 */
import { existsSync, readdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { CONTROL_FILE_PATH, decodeControlFile, encodeControlFile } from '../../postgres/control-file.ts';
import {
  databasePath,
  FORK_INIT,
  type Forks,
  parseRelationPath,
  type RelationFile,
  type RelationForkKey,
  type RelationKey,
  relationSegmentPath,
} from '../../postgres/relation.ts';
import { type CacheCondition, CONTROL_FILE, MANIFEST_FILE, PAGE_MAP_FILE, relationFileAt } from './cache-manifest.ts';
import { controlFileOf, type InstanceTarget } from './data-directory.ts';
import { checksumFileOf, writeChecksums } from './page-checksums.ts';
import { LocalPages, markLocalPages } from './page-map.ts';

export interface UnusableCache {
  readonly instanceDir: string;
  readonly condition: CacheCondition;
}

/**
 * Moves the kept cache's unlogged relations into `target`, a new compute directory at the same LSN. `forks` lists the
 * relation forks at that LSN. Resolves to false if the move failed, in which case the relations' data is lost.
 */
export async function moveUnloggedRelations(
  { instanceDir, condition }: UnusableCache,
  target: InstanceTarget,
  forks: Forks<RelationForkKey>,
): Promise<boolean> {
  const unlogged: RelationForkKey[] = [];
  forks.forEach((key) => {
    if (key.fork === FORK_INIT) unlogged.push(key);
  });
  if (unlogged.length === 0) return true;
  const names = new Set(unlogged.map(nameOf));
  const isUnlogged = (file: RelationFile | undefined): file is RelationFile =>
    file !== undefined && file.fork !== FORK_INIT && names.has(nameOf(file));
  const isNeeded = (path: string): boolean =>
    [MANIFEST_FILE, CONTROL_FILE].includes(path) || path.startsWith(PAGE_MAP_FILE) || isUnlogged(relationFileAt(path));
  if (condition.kind === 'corrupt' && condition.paths.some(isNeeded)) return false;

  const { pgVersion } = target.settings;
  const [oldMap, newMap] = [join(instanceDir, PAGE_MAP_FILE), join(target.instanceDir, PAGE_MAP_FILE)];
  const rels = new Set(unlogged.map(({ rel }) => rel));
  const local = new LocalPages(oldMap, rels);
  const moved = new Set<string>();
  for (const directory of new Set(unlogged.map(({ spc, db }) => databasePath(spc, db, pgVersion)))) {
    for (const path of readdirSync(join(instanceDir, 'data', directory)).map((name) => `${directory}/${name}`)) {
      const file = parseRelationPath(path);
      if (!isUnlogged(file)) continue;
      const newPath = join(target.instanceDir, 'data', path);
      renameSync(join(instanceDir, 'data', path), newPath);
      moved.add(path);
      const checksums = checksumFileOf(oldMap, file);
      if (condition.kind === 'unverifiable') await writeChecksums(newMap, file, newPath, target.user);
      else if (existsSync(checksums)) renameSync(checksums, checksumFileOf(newMap, file));
    }
  }
  const isLocal = (file: RelationFile, block: number): boolean =>
    moved.has(relationSegmentPath(file, pgVersion)) && !local.isAbsent(file, block);
  markLocalPages(newMap, rels, isLocal);
  copyUnloggedLsn(instanceDir, target.instanceDir);
  return true;
}

/**
 * Copies the control file's `unloggedLsn` counter to the new data directory. Unlogged GiST indexes use it to order page
 * splits, so it must never decrease.
 */
function copyUnloggedLsn(fromDir: string, toDir: string): void {
  // Strata's earliest releases stored a kept cache's control file inside the data directory. Look there if the file is
  // not in its current location.
  const from = existsSync(controlFileOf(fromDir)) ? controlFileOf(fromDir) : join(fromDir, 'data', CONTROL_FILE_PATH);
  const { unloggedLsn } = decodeControlFile(readFileSync(from));
  const to = controlFileOf(toDir);
  writeFileSync(to, encodeControlFile({ ...decodeControlFile(readFileSync(to)), unloggedLsn }));
}

function nameOf({ spc, db, rel }: RelationKey): string {
  return `${spc}/${db}/${rel}`;
}
