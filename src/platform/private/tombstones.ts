/**
 * Removes the tombstones of deleted timelines from a stopped test platform. Each test leaves two, which take 12 kB and
 * slow down every start. Tombstones only guard against stale proposers and pageservers, and no such process outlives a
 * test platform.
 */
import { globSync, rmSync } from 'node:fs';
import { join, relative } from 'node:path';
import { parseIndexName } from '../../pageserver/remote/object-names.ts';
import { CONTROL_FILE_NAME, readControlFile } from '../../safekeeper/control-file.ts';
import { directoryOf } from '../safekeepers.ts';

const STORE = 'object-store';
const ID = /[0-9a-f]{32}/g;

export async function removeTombstones(dataDir: string): Promise<void> {
  const paths = globSync(`{${STORE},pageserver,own-wal}/**`, { cwd: dataDir });
  const mentions = Map.groupBy(
    paths.flatMap((path) => path.match(ID) ?? []),
    (id) => id,
  );
  for (const path of paths) {
    const index = parseIndexName(relative(STORE, path));
    // Keep a deleted timeline's tombstones (deletion markers) while any other file of that timeline remains. The
    // platform's next start needs them to finish the deletion.
    if (index?.isDeleted !== true || mentions.get(index.timelineId)!.length > 1) continue;
    const wal = join(directoryOf(dataDir, 1), index.tenantId, index.timelineId);
    if (
      (await readControlFile(wal))?.kind === 'timeline' ||
      globSync('*', { cwd: wal }).some((name) => name !== CONTROL_FILE_NAME)
    )
      continue;
    rmSync(wal, { recursive: true, force: true });
    rmSync(join(dataDir, path));
  }
}
