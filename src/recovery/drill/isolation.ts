/** Edits a drill's metadata so that its platform contacts no other server, and does no scheduled work. */
import { join } from 'node:path';
import { followOf } from '../../control/metadata/follows.ts';
import { leaveSources } from '../../control/metadata/metadata-copy.ts';
import { Metadata, STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';

/** Returns the IDs of the branches that cannot be read yet, because their creation or first copy is unfinished. */
export function isolate(dataDirectory: string): Set<string> {
  const metadata = Metadata.open(join(dataDirectory, STATE_FILE_NAME));
  try {
    const unready = metadata
      .all(db.selectFrom('branches').select(['id', 'state']))
      .filter(({ id, state }) => state !== 'ready' || followOf(metadata, id)?.copied_at === null);
    metadata.transaction(() => {
      leaveSources(metadata, 'this platform is a recovery drill');
      metadata.run(db.deleteFrom('leftover_slots'));
      metadata.run(db.updateTable('follows').set({ sealed_source: null }));
      metadata.run(db.updateTable('branches').set({ backup_schedule: '[]', expires_at: null, allows_outbound: 0 }));
      metadata.run(db.updateTable('masked_branches').set({ refresh_seconds: null }));
      // The endpoints that never suspend would all start at once.
      metadata.run(db.updateTable('endpoints').set({ suspend_timeout_seconds: 0 }));
      metadata.run(db.deleteFrom('settings').where('name', 'in', ['backup-schedule', 'drill-schedule']));
      removePreloadedLibraries(metadata);
    });
    return new Set(unready.map(({ id }) => id));
  } finally {
    metadata.close();
  }
}

/** The background workers of libraries such as pg_cron, pg_net and pglogical can contact other servers. */
function removePreloadedLibraries(metadata: Metadata): void {
  for (const project of metadata.all(db.selectFrom('projects').select(['id', 'settings']))) {
    const settings = JSON.stringify({ ...(JSON.parse(project.settings) as object), preload_libraries: undefined });
    metadata.run(db.updateTable('projects').set({ settings }).where('id', '=', project.id));
  }
}
