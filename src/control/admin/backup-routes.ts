/** API routes that start a backup, report its progress and cancel it. Neon's API has no equivalent. */
import type { FastifyInstance } from 'fastify';
import type { BackupStatus } from '../../api/backups.ts';
import type { ClusterBackupSource, ServedBackups } from '../../api/cluster/backups.ts';
import type { BackupResponse } from '../../api/v2/backups.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import { serve } from '../routes/serve.ts';

export function registerBackups(api: FastifyInstance, backups: ServedBackups): void {
  if (backups.source !== undefined) registerSource(api, backups.source);
  serve(api, 'POST /backups', async (request) => backupResponse(await backups.begin(request.body.backup.directory)));
  serve(api, 'GET /backups/:id', (request) => backupResponse(backups.get(request.params.id)));
  serve(api, 'DELETE /backups/:id', async (request) => backupResponse(await backups.cancel(request.params.id)));
}

export function backupResponse(status: BackupStatus): BackupResponse {
  const { id, directory, state, error, startedAtMs, finishedAtMs, sizeBytes, branchCount } = status;
  return {
    backup: {
      id,
      directory,
      state,
      ...(error === undefined ? {} : { error }),
      started_at: formatTimestampMs(startedAtMs),
      ...(finishedAtMs === undefined ? {} : { finished_at: formatTimestampMs(finishedAtMs) }),
      done_bytes: status.doneBytes,
      total_bytes: status.totalBytes,
      ...(sizeBytes === undefined ? {} : { size_bytes: sizeBytes }),
      ...(branchCount === undefined ? {} : { branch_count: branchCount }),
    },
  };
}

function registerSource(api: FastifyInstance, source: ClusterBackupSource): void {
  serve(api, 'POST /backup_source/keys', () => source.keys());
  serve(api, 'POST /backup_source/metadata', ({ query }) => source.metadata(query.shards !== undefined));
  serve(api, 'GET /backup_source/shards', ({ query }) => source.shards(query.timeline_id));
  serve(api, 'GET /backup_source/head', ({ query }) => source.head(query.timeline_id));
  serve(api, 'GET /backup_source/indexes', ({ query }) => source.indexes(query.prefix, query.after));
  serve(api, 'GET /backup_source/object', async ({ query }, reply) => {
    const part = await source.objectPart(query.name, Number(query.offset));
    return reply.type('application/octet-stream').send(part);
  });
}
