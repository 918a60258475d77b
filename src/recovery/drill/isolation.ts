/** Edits a drill's metadata so that its platform contacts no other server, and does no scheduled work. */
import { join } from 'node:path';
import { JOB_SCHEDULER } from '../../api/settings/preload-libraries.ts';
import { preloadLibrariesOf } from '../../control/endpoints/compute-specs.ts';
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
      metadata.run(db.updateTable('branches').set({ backup_schedule: '[]', expires_at: null }));
      metadata.run(db.updateTable('masked_branches').set({ refresh_seconds: null }));
      // The endpoints that never suspend would all start at once.
      metadata.run(db.updateTable('endpoints').set({ suspend_timeout_seconds: 0 }));
      removeScheduler(metadata);
    });
    return new Set(unready.map(({ id }) => id));
  } finally {
    metadata.close();
  }
}

/** A job of pg_cron could write to another server, such as through a foreign table. */
function removeScheduler(metadata: Metadata): void {
  for (const project of metadata.all(db.selectFrom('projects').select(['id', 'settings']))) {
    const { preloadLibraries = [] } = preloadLibrariesOf(project);
    if (!preloadLibraries.includes(JOB_SCHEDULER)) continue;
    const preload = { enabled_libraries: preloadLibraries.filter((name) => name !== JOB_SCHEDULER) };
    const settings = JSON.stringify({ ...(JSON.parse(project.settings) as object), preload_libraries: preload });
    metadata.run(db.updateTable('projects').set({ settings }).where('id', '=', project.id));
  }
}
