/** API routes that start a backup, report its progress and cancel it. Neon's API has no equivalent. */
import type { ClusterBackupSource, ServedBackups } from '../../api/cluster/backups.ts';
import type { ApiScope } from '../routes/serve.ts';

export function registerBackups(api: ApiScope, backups: ServedBackups): void {
  const { serve } = api;
  if (backups.source !== undefined) registerSource(api, backups.source);
  serve('POST /backups', async ({ body }) => ({
    backup: await backups.begin(body.backup.directory, body.backup.encrypt),
  }));
  serve('GET /backups/:id', ({ params }) => ({ backup: backups.get(params.id) }));
  serve('DELETE /backups/:id', async ({ params }) => ({ backup: await backups.cancel(params.id) }));
}

function registerSource({ serve }: ApiScope, source: ClusterBackupSource): void {
  serve('POST /backup_source/keys', () => source.keys());
  serve('POST /backup_source/metadata', ({ query }) => source.metadata(query.shards !== undefined));
  serve('GET /backup_source/shards', ({ query }) => source.shards(query.timeline_id));
  serve('GET /backup_source/head', ({ query }) => source.head(query.timeline_id));
  serve('GET /backup_source/indexes', ({ query }) => source.indexes(query.prefix, query.after));
  serve('GET /backup_source/object', async ({ query }, reply) => {
    const part = await source.objectPart(query.name, Number(query.offset));
    return reply.type('application/octet-stream').send(part);
  });
}
