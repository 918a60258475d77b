/** The control plane's side of scrub, export, `wal dump` and imports. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type StorageTools, toStorageReply } from '../../api/cluster/storage-tools.ts';
import { API_KEY_FILE_NAME, type Storage } from '../../api/control.ts';
import { addressesOf } from '../../api/safekeeper-set.ts';
import type { Logger } from '../../base/log.ts';
import { LOOPBACK } from '../../base/net/addresses.ts';
import { DatabaseImports } from '../../orchestration/admin/database-imports.ts';
import { openTimelineWal } from '../../orchestration/storage/branch-wal.ts';
import type { ClusterScrubOptions } from './cluster-scrub.ts';
import { Uploads } from './uploads.ts';

export interface ClusterToolsOptions extends ClusterScrubOptions {
  readonly storage: Storage;
  readonly dataDirectory: string;
  readonly httpPort: number;
  readonly log: Logger;
}

const READ_TIMEOUT_MS = 5 * 60_000;

/**
 * Builds the storage tools (scrub, WAL reading, uploads) and the database imports that a cluster's API serves. The
 * caller must close `databaseImports` before closing the API.
 */
export function clusterTools(options: ClusterToolsOptions): { tools: StorageTools; databaseImports: DatabaseImports } {
  const { pageservers, attachments, groups, identity: token, dataDirectory, log } = options;
  const uploads = new Uploads(pageservers, attachments);
  uploads.redirectImports(options.storage);
  const tools: StorageTools = {
    uploads,
    scrub: async (request) => (await import('./cluster-scrub.ts')).scrubCluster(options, request),
    openWal: (timelineId, startLsn) => {
      const safekeepers = addressesOf(groups.of(timelineId).current).map((address) => ({ address, token }));
      return openTimelineWal({ pageserver: pageservers.client, safekeepers }, timelineId, startLsn);
    },
    callPageserver: async (timelineId, method, params) => {
      const tenantId = attachments.tenantOf(timelineId);
      const limit = { timeoutMs: READ_TIMEOUT_MS };
      return toStorageReply(await pageservers.routes.call(tenantId, method, { ...params, timelineId }, limit));
    },
  };
  const apiEnvironment = () => ({
    STRATA_API_URL: `http://${LOOPBACK}:${options.httpPort}`,
    STRATA_API_KEY: readFileSync(join(dataDirectory, API_KEY_FILE_NAME), 'utf8'),
  });
  return { tools, databaseImports: new DatabaseImports({ dataDirectory, apiEnvironment, log }) };
}
