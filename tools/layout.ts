/** The directories of src/ and the direction of imports between them. check-boundaries.ts enforces it. */

/** Maximum number of source files per directory. Tests and their data do not count. */
export const MAX_FILES_PER_DIRECTORY = 25;

/** For each directory of src/, the other directories that it may import. A service never imports another service. */
export const ALLOWED: Readonly<Record<string, readonly string[]>> = {
  base: [],
  postgres: ['base'],
  consensus: ['base', 'postgres'],
  'object-store': ['base'],
  api: ['base', 'postgres', 'consensus'],
  'pg-tools': ['base', 'postgres', 'api'],
  proposer: ['base', 'postgres', 'consensus', 'api'],
  compute: ['base', 'postgres', 'consensus', 'api', 'proposer'],
  merge: ['base', 'postgres', 'api', 'sharding'],
  masks: ['base', 'postgres', 'api', 'pg-tools', 'merge'],
  sharding: ['base', 'postgres', 'api'],
  follow: ['base', 'postgres', 'consensus', 'api', 'pg-tools', 'proposer', 'compute', 'merge'],
  agent: ['base', 'postgres', 'api', 'pg-tools', 'compute', 'merge', 'masks', 'sharding', 'follow'],
  safekeeper: ['base', 'postgres', 'consensus', 'api', 'object-store'],
  pageserver: ['base', 'postgres', 'api', 'object-store'],
  proxy: ['base', 'postgres', 'api', 'sharding'],
  control: ['base', 'postgres', 'api', 'pg-tools', 'merge', 'masks', 'sharding', 'follow', 'mcp'],
  library: ['base', 'postgres', 'api'],
  mcp: ['base', 'postgres', 'api', 'library'],
  cli: ['base', 'postgres', 'api', 'pg-tools', 'sharding', 'library', 'mcp'],
  console: ['base', 'postgres', 'api'],
  orchestration: [
    ...['base', 'postgres', 'consensus', 'api', 'object-store', 'pg-tools', 'proposer'],
    ...['compute', 'merge', 'agent', 'safekeeper', 'pageserver', 'control', 'follow'],
  ],
  platform: [
    ...['base', 'postgres', 'consensus', 'api', 'object-store', 'pg-tools', 'proposer'],
    ...['compute', 'merge', 'agent', 'safekeeper', 'pageserver', 'proxy', 'control', 'library', 'orchestration'],
  ],
  cluster: [
    ...['base', 'postgres', 'consensus', 'api', 'object-store', 'compute', 'agent'],
    ...['safekeeper', 'pageserver', 'proxy', 'control', 'orchestration'],
  ],
  recovery: [
    ...['base', 'postgres', 'consensus', 'api', 'object-store', 'compute', 'safekeeper'],
    ...['pageserver', 'control', 'orchestration', 'platform', 'cluster', 'library'],
  ],
};

/** What the client package contains. Paths are relative to src/. client-boundary.ts enforces it. */
export const CLIENT = {
  entry: 'cli/main.ts',
  library: 'library/strata.ts',
  directories: ['base', 'postgres', 'api', 'pg-tools', 'sharding', 'library', 'mcp', 'cli'],
  /** The package has every command of this table, except those of `serverCommands`. */
  commandTable: 'cli/program.ts',
  serverCommands: [
    ...['start', 'stop', 'run', 'cluster-setup', 'backup', 'wal'].map((name) => `cli/admin/${name}.ts`),
    ...['cli/recovery/recover.ts', 'cli/data/export.ts', 'cli/leases/test-platform.ts'],
  ],
  /** Prefixes of modules that compile or load native code, or that only the server needs. */
  forbidden: ['base/native-library', 'base/heap/', 'base/process/service-process', 'base/zstd', 'node:sqlite'],
  /** The libraries, which are all JavaScript or WebAssembly. */
  libraries: [
    ...['@modelcontextprotocol/server', 'commander', 'libpg-query', 'pg', 'pgsql-deparser', 'psql-describe'],
    ...['@exodus/bytes', 'lru-cache', 'p-limit', 'tinyglobby', 'yaml', 'zod'],
  ],
};

/**
 * The allowed import order within each directory of src/. Each list has the directory's subdirectories and some of its
 * files. An entry is allowed to import only from entries later in the list. `.` stands for the directory's own files
 * that the list does not name. `routes` also stands for the `routes/` folder of each feature, such as
 * `control/masks/routes/`: a route may use every feature, and no feature may import a route.
 */
export const SUBDIRECTORIES: Readonly<Record<string, readonly string[]>> = {
  agent: [
    ...['main.ts', 'gateway', 'shards', 'masking', 'following', '.', 'merging'],
    ...['history', 'scripts', 'recording', 'resources'],
  ],
  api: [
    'agent.ts',
    'masker',
    'scripts',
    'control.ts',
    'cluster',
    'gateway',
    'client',
    'backups.ts',
    'database-imports.ts',
    'v2',
    '.',
    'history',
    'jobs',
    'recovery',
    'access',
    'shards',
    'upgrade',
    'follow',
    'masks',
    'files',
    'settings',
    'merge',
  ],
  base: ['process', 'net', 'trust', 'heap', 'native-library.ts', 'disk', '.', 'concurrency'],
  cli: [
    '.',
    'leases',
    'requests',
    'dev',
    'rehearsal',
    'users',
    'recovery',
    'admin',
    'data',
    'follow',
    'shards',
    'history',
    'branches',
    'masks',
    'projects',
    'shell',
    'client',
  ],
  cluster: ['.', 'host', 'roles', 'kubernetes', 'tools', 'backups', 'agents', 'pageservers', 'safekeepers', 'link'],
  compute: [
    '.',
    'migrations',
    'rebuild',
    'tuning',
    'relay',
    'wal',
    'timeline-credentials.ts',
    'admin',
    'shim',
    'pgdata',
    'process',
    'confinement',
    'packages',
    'cgroups',
  ],
  console: [
    ...['main.tsx', 'shell', 'lazy-pages.tsx', 'overview'],
    ...['members', 'platform', 'settings', 'operations', 'activity', 'monitoring'],
    ...[
      'masks',
      'snapshots',
      'shards',
      'tables',
      'history',
      'databases',
      'merge',
      'compare',
      'sql',
      'branches',
      'projects',
      'connect',
      'parts',
      '.',
    ],
  ],
  control: [
    ...['main.ts', 'http', 'admin', 'routes', 'users', '.', 'follow', 'gateways', 'shards', 'masks', 'merge'],
    ...['history', 'diff', 'upgrade', 'point-in-time', 'projects', 'branches'],
    ...['scaling', 'endpoints', 'quotas', 'admission', 'usage', 'audit', 'access', 'core', 'metadata'],
  ],
  follow: ['check', 'late-writes', 'logical', 'physical', 'source'],
  library: ['.', 'broker', 'environment'],
  masks: ['reference', 'suggest', 'check', '.', 'rows', 'schema', 'plan', 'core', 'values'],
  merge: [
    '.',
    'shards',
    'rowless',
    'verify',
    'rows',
    'repair',
    'schema',
    'derived',
    'diff',
    'scope',
    'core',
    'testing',
  ],
  'object-store': ['moving', 'open-object-store.ts', 'encryption', 'overlay', '.'],
  orchestration: ['.', 'upload', 'admin', 'upgrade', 'storage', 'quorum', 'host'],
  pageserver: [
    ...['main.ts', 'tenants', 'scrub', 'serve', 'verify', 'import', 'ingest', 'store'],
    ...['upkeep', 'remote', 'timeline', 'redo', 'layers', 'disk', '.'],
  ],
  'pg-tools': ['privileges', 'schema', 'restore', 'source', 'pg-dump', '.'],
  platform: ['private', '.', 'migrations', 'store', 'host'],
  recovery: ['drill', '.', 'reconcile'],
  postgres: ['forge-checkpoint.ts', 'xact-record.ts', 'replication-origin.ts', 'wal', 'catalog', '.', 'auth'],
  proxy: ['remote', '.', 'http', 'router', 'pool', 'session', 'native'],
  safekeeper: ['led-timeline.test-data.ts', 'served.test-data.ts', 'main.ts', 'batches', '.', 'inherited'],
  sharding: ['check.ts', 'route.ts', 'database', 'scatter', 'plan', 'copy', 'schema', '.'],
};
