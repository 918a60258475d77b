/** The API's part about backups, which Neon's has not: begin one, follow it, end it. */
import type { FastifyInstance } from 'fastify';
import type { BackupAdmin, BackupStatus } from '../../api/backups.ts';
import type { BackupResponse } from '../../api/v2/backups.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import { serve } from '../routes/serve.ts';

export function registerBackups(api: FastifyInstance, backups: BackupAdmin): void {
  serve(api, 'POST /backups', async (request) => shown(await backups.begin(request.body.backup.directory)));
  serve(api, 'GET /backups/:id', (request) => shown(backups.get(request.params.id)));
  serve(api, 'DELETE /backups/:id', async (request) => shown(await backups.cancel(request.params.id)));
}

function shown(status: BackupStatus): BackupResponse {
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
