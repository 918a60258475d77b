/** Fake safekeeper, backup and import services for API tests. Each response has every optional field set. */
import type { CopyAdmin } from '../../src/control/admin/copy-routes.ts';
import type { Backup } from '../../src/api/v2/backups.ts';
import type { ServedBackups } from '../../src/api/cluster/backups.ts';
import type { DatabaseImportAdmin } from '../../src/api/database-imports.ts';
import type { DatabaseImport } from '../../src/api/v2/imports.ts';
import type { SafekeeperAdmin } from '../../src/api/control.ts';

const backup: Backup = {
  id: 'backup-1',
  directory: '/backups/strata',
  state: 'finished',
  started_at: '2026-01-31T12:00:00.000Z',
  finished_at: '2026-01-31T13:00:00.000Z',
  done_bytes: 1000,
  total_bytes: 1000,
  size_bytes: 2000,
  branch_count: 3,
};

export const fakeBackups: ServedBackups = {
  source: {
    keys: async () => ({ platform: 'a', strata_version: '1.0.0', files: [{ name: 'api-key', base64: '' }] }),
    metadata: async () => ({ sqlite_gzip_base64: '', branches: [] }),
    head: async () => ({ lsn: '0/1500000' }),
    shards: async () => ({ ranges: [] }),
    indexes: async () => ({ objects: [] }),
    objectPart: async () => Buffer.alloc(0),
  },
  begin: async () => backup,
  get: () => backup,
  cancel: async () => ({ ...backup, state: 'failed', error: 'it was cancelled' }),
};

const databaseImport: DatabaseImport = {
  id: 'import-1',
  name: 'shop',
  state: 'finished',
  started_at: '2026-01-31T12:00:00.000Z',
  finished_at: '2026-01-31T13:00:00.000Z',
  progress: '3 of 3 tables',
  error: 'it was ended',
  project_id: 'cold-sea-12345678',
  notes: ['all objects are now owned by shop_owner; in the source they were owned by ann'],
};

export const fakeDatabaseImports: DatabaseImportAdmin = {
  list: () => [databaseImport],
  begin: ({ name }) => ({ ...databaseImport, name }),
  receive: async (_id, part) => {
    part.resume();
    return databaseImport;
  },
  cancel: async () => databaseImport,
  watch: () => () => {},
};

export const fakeSafekeepers: SafekeeperAdmin = {
  list: async () => ({
    version: 2,
    safekeepers: [
      {
        id: 1,
        address: '127.0.0.1:5454',
        state: 'up',
        role: 'member',
        timeline_count: 3,
        behind_count: 1,
        behind_bytes: 8,
      },
    ],
    change: { members: [1, 2, 3], moved_timelines: 1, timeline_count: 3, last_error: 'safekeeper 3 does not answer' },
  }),
  change: async () => [1, 2, 3],
  cancel: async () => {},
  rebuild: async () => ({
    done: false,
    logs: [
      {
        timeline_id: 'a'.repeat(32),
        kept_lsn: '0/1500000',
        last_commit_at: '2026-01-31T12:00:00.000Z',
        lost_lsn: '0/1500040',
        source: 'another safekeeper',
        safekeepers: [1],
        damage: [],
      },
    ],
    failed: [{ timeline_id: 'b'.repeat(32), reason: 'the pageserver does not answer' }],
  }),
};

export const fakeCopies: CopyAdmin = {
  report: async () => ({
    copies: [{ kind: 'object_store', location: 's3://bucket', place: 'bucket', behind_seconds: 0 }],
    ...{ survives_disk_loss: true, warnings: [], last_recovery: null, drill_interval_seconds: null },
  }),
  examine: async () => [],
  drills: { schedule: () => {}, record: () => {}, metrics: () => [] },
};
