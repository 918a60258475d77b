/**
 * The schema of the metadata database, as the migrations that build it. Never change a released migration: append a
 * new one, and update the table types (tables.ts).
 */

/** Each migration brings the schema from one version to the next. */
export const MIGRATIONS: readonly string[] = [
  `
  CREATE TABLE projects (
    id TEXT PRIMARY KEY,
    tenant_id TEXT NOT NULL UNIQUE,
    name TEXT NOT NULL,
    pg_version INTEGER NOT NULL,
    settings TEXT NOT NULL,
    default_endpoint_settings TEXT NOT NULL,
    store_passwords INTEGER NOT NULL,
    history_retention_seconds INTEGER NOT NULL,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL,
    deleted_at INTEGER
  ) STRICT;

  CREATE TABLE branches (
    id TEXT PRIMARY KEY,
    project_id TEXT NOT NULL REFERENCES projects (id),
    timeline_id TEXT NOT NULL UNIQUE,
    ancestor_timeline_id TEXT NOT NULL,
    ancestor_lsn INTEGER NOT NULL,
    parent_id TEXT,
    parent_timestamp_us INTEGER,
    name TEXT NOT NULL,
    state TEXT NOT NULL CHECK (state IN ('init', 'ready')),
    is_default INTEGER NOT NULL,
    protected INTEGER NOT NULL,
    catalog_version INTEGER NOT NULL,
    catalog_applied INTEGER NOT NULL,
    creation_source TEXT NOT NULL,
    state_changed_at INTEGER NOT NULL,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL,
    deleted_at INTEGER
  ) STRICT;
  CREATE UNIQUE INDEX branches_name ON branches (project_id, name) WHERE deleted_at IS NULL;
  CREATE UNIQUE INDEX branches_default ON branches (project_id) WHERE is_default = 1;
  CREATE INDEX branches_parent ON branches (parent_id);

  CREATE TABLE endpoints (
    id TEXT PRIMARY KEY,
    project_id TEXT NOT NULL REFERENCES projects (id),
    branch_id TEXT NOT NULL REFERENCES branches (id),
    name TEXT,
    type TEXT NOT NULL CHECK (type IN ('read_write', 'read_only')),
    state TEXT NOT NULL CHECK (state IN ('init', 'active', 'idle')),
    pending_state TEXT CHECK (pending_state IN ('active', 'idle')),
    settings TEXT NOT NULL,
    autoscaling_limit_min_cu REAL NOT NULL,
    autoscaling_limit_max_cu REAL NOT NULL,
    suspend_timeout_seconds INTEGER NOT NULL,
    pooler_enabled INTEGER NOT NULL,
    disabled INTEGER NOT NULL,
    passwordless_access INTEGER NOT NULL,
    last_active INTEGER,
    started_at INTEGER,
    suspended_at INTEGER,
    creation_source TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL,
    deleted_at INTEGER
  ) STRICT;
  CREATE UNIQUE INDEX endpoints_read_write ON endpoints (branch_id) WHERE type = 'read_write' AND deleted_at IS NULL;
  CREATE INDEX endpoints_branch ON endpoints (branch_id);
  CREATE INDEX endpoints_project ON endpoints (project_id);

  CREATE TABLE roles (
    branch_id TEXT NOT NULL REFERENCES branches (id) ON DELETE CASCADE,
    name TEXT NOT NULL,
    password_sealed BLOB NOT NULL,
    scram_verifier TEXT NOT NULL,
    protected INTEGER NOT NULL,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL,
    PRIMARY KEY (branch_id, name)
  ) STRICT;

  CREATE TABLE databases (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    branch_id TEXT NOT NULL REFERENCES branches (id) ON DELETE CASCADE,
    name TEXT NOT NULL,
    owner_name TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL,
    UNIQUE (branch_id, name)
  ) STRICT;

  CREATE TABLE operations (
    sequence INTEGER PRIMARY KEY AUTOINCREMENT,
    id TEXT NOT NULL UNIQUE,
    project_id TEXT NOT NULL,
    branch_id TEXT,
    endpoint_id TEXT,
    action TEXT NOT NULL,
    status TEXT NOT NULL,
    error TEXT,
    failures_count INTEGER NOT NULL,
    retry_at INTEGER,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX operations_project ON operations (project_id, sequence);
  CREATE INDEX operations_unfinished ON operations (status) WHERE status IN ('scheduling', 'running');

  CREATE TABLE api_keys (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    name TEXT NOT NULL,
    hash TEXT NOT NULL UNIQUE,
    created_at INTEGER NOT NULL,
    last_used_at INTEGER,
    last_used_from_addr TEXT NOT NULL
  ) STRICT;
  `,
  `
  CREATE TABLE settings (
    name TEXT PRIMARY KEY,
    value TEXT NOT NULL
  ) STRICT;
  `,
  `
  CREATE TABLE imports (
    id TEXT PRIMARY KEY,
    project_id TEXT NOT NULL,
    branch_id TEXT NOT NULL,
    timeline_id TEXT NOT NULL,
    data_directory TEXT NOT NULL,
    owner_name TEXT NOT NULL,
    keep INTEGER NOT NULL,
    state TEXT NOT NULL CHECK (state IN ('importing', 'starting', 'finished', 'failed')),
    error TEXT,
    notes TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    updated_at INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX imports_project ON imports (project_id);
  `,
  // Adds indexes so that frequent queries do not scan a project's endpoints, of which there may be 10,000.
  `
  CREATE INDEX endpoints_active ON endpoints (state) WHERE state = 'active' AND deleted_at IS NULL;
  CREATE INDEX endpoints_last_active ON endpoints (project_id, last_active);
  DROP INDEX endpoints_project;
  CREATE INDEX imports_branch ON imports (branch_id);
  `,
  // This migration adds tracking of logical replication subscriptions. It sets `copies_subscriptions` on each branch
  // whose compute never ran, because the subscriptions that such a branch inherited are still enabled.
  `
  ALTER TABLE branches ADD COLUMN copies_subscriptions INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE branches ADD COLUMN disabled_subscriptions TEXT NOT NULL DEFAULT '[]';
  UPDATE branches SET copies_subscriptions = 1
   WHERE NOT EXISTS (SELECT 1 FROM endpoints WHERE branch_id = branches.id AND started_at IS NOT NULL);
  ALTER TABLE endpoints ADD COLUMN subscriptions TEXT NOT NULL DEFAULT '[]';
  ALTER TABLE endpoints ADD COLUMN suspended_by_user INTEGER NOT NULL DEFAULT 0;
  CREATE INDEX endpoints_subscribed ON endpoints (id) WHERE subscriptions <> '[]';
  `,
  // From this migration on, the stored roles and databases mirror the Postgres cluster. Earlier rows record only what
  // Strata created, which SQL may have changed since.
  `
  CREATE TABLE passwords (
    project_id TEXT NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    scram_verifier TEXT NOT NULL,
    role_name TEXT NOT NULL,
    sealed BLOB NOT NULL,
    sealed_for TEXT NOT NULL,
    PRIMARY KEY (project_id, scram_verifier)
  ) STRICT;
  INSERT OR IGNORE INTO passwords
    SELECT project_id, scram_verifier, roles.name, password_sealed, 'role password ' || branch_id || ' ' || roles.name
      FROM roles JOIN branches ON branches.id = branch_id;
  ALTER TABLE roles DROP COLUMN password_sealed;
  ALTER TABLE roles ADD COLUMN password_is_asked INTEGER NOT NULL DEFAULT 0;
  UPDATE roles SET password_is_asked = 1 WHERE branch_id IN
    (SELECT id FROM branches WHERE catalog_applied < catalog_version AND (catalog_applied > 0 OR parent_id IS NULL));
  ALTER TABLE databases ADD COLUMN position INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE branches ADD COLUMN catalog_is_seen INTEGER NOT NULL DEFAULT 0;
  UPDATE branches SET catalog_is_seen = 1
   WHERE (catalog_applied = 0 AND parent_id IS NULL) ` +
    `OR (catalog_applied > 0 AND project_id IN (SELECT project_id FROM imports));
  ALTER TABLE branches DROP COLUMN catalog_version;
  ALTER TABLE branches DROP COLUMN catalog_applied;
  `,
  // This migration gives each endpoint its own loopback address (endpoint-addresses.ts).
  `
  ALTER TABLE endpoints ADD COLUMN address TEXT;
  UPDATE endpoints SET address = printf('127.%d.%d.%d', 16 + (number >> 16), (number >> 8) & 255, number & 255)
    FROM (SELECT id AS numbered_id, row_number() OVER (ORDER BY created_at, id) AS number FROM endpoints) ` +
    `WHERE id = numbered_id;
  CREATE UNIQUE INDEX endpoints_address ON endpoints (address);
  INSERT INTO settings (name, value) SELECT 'last-endpoint-number', count(*) FROM endpoints HAVING count(*) > 0;
  `,
  // This migration makes deleted projects recoverable. Projects that were already being deleted cannot be recovered.
  `
  ALTER TABLE projects ADD COLUMN recoverable_until INTEGER;
  `,
  `
  ALTER TABLE branches ADD COLUMN annotation TEXT NOT NULL DEFAULT '{}';
  `,
  `
  ALTER TABLE roles ADD COLUMN can_log_in INTEGER NOT NULL DEFAULT 1;
  `,
  // This migration adds in-place restores (restores.ts). After one, a branch's timeline may descend from a timeline
  // other than that of its parent branch.
  `
  ALTER TABLE branches ADD COLUMN parent_lsn INTEGER;
  ALTER TABLE branches ADD COLUMN last_reset_at INTEGER;
  UPDATE branches SET parent_lsn = ancestor_lsn WHERE parent_id IS NOT NULL;
  CREATE INDEX branches_ancestor ON branches (ancestor_timeline_id);
  CREATE TABLE restores (
    backup_id TEXT PRIMARY KEY,
    branch_id TEXT NOT NULL,
    shared_until_us INTEGER NOT NULL,
    restored_at INTEGER
  ) STRICT;
  CREATE INDEX restores_branch ON restores (branch_id);
  `,
  // This migration lets an API key be limited to reading metrics, and to one project.
  `
  ALTER TABLE api_keys ADD COLUMN scope TEXT NOT NULL DEFAULT 'all';
  ALTER TABLE api_keys ADD COLUMN project_id TEXT;
  `,
  // This migration adds branch expiration (branch-expiry.ts).
  `
  ALTER TABLE branches ADD COLUMN expires_at INTEGER;
  ALTER TABLE branches ADD COLUMN ttl_seconds INTEGER;
  CREATE INDEX branches_expiring ON branches (expires_at) WHERE expires_at IS NOT NULL;
  `,
  // This migration makes deleted branches recoverable (deleted-branches.ts). Branches that were already being deleted
  // cannot be recovered.
  `
  ALTER TABLE branches ADD COLUMN recoverable_until INTEGER;
  CREATE INDEX branches_recoverable ON branches (recoverable_until) WHERE recoverable_until IS NOT NULL;
  `,
  // This migration adds internal branches and schema-only branches (schema-branches.ts).
  `
  ALTER TABLE branches ADD COLUMN init_source TEXT NOT NULL DEFAULT 'parent-data';
  ALTER TABLE branches ADD COLUMN kept_for TEXT;
  CREATE INDEX branches_kept ON branches (kept_for) WHERE kept_for IS NOT NULL;
  `,
  // This migration adds columns for branches that were restored from snapshots, and for snapshot schedules
  // (snapshots.ts).
  `
  ALTER TABLE branches ADD COLUMN restored_from TEXT;
  ALTER TABLE branches ADD COLUMN restored_as TEXT;
  ALTER TABLE branches ADD COLUMN restore_status TEXT;
  ALTER TABLE branches ADD COLUMN backup_schedule TEXT NOT NULL DEFAULT '[]';
  ALTER TABLE branches ADD COLUMN backed_up_at INTEGER;
  `,
  // This migration adds the table of past merges, from which the base of the next merge is found (branch-merge.ts).
  `
  CREATE TABLE merges (
    from_timeline_id TEXT NOT NULL,
    from_lsn INTEGER NOT NULL,
    into_timeline_id TEXT NOT NULL,
    merged_at INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX merges_from ON merges (from_timeline_id);
  CREATE INDEX merges_into ON merges (into_timeline_id);
  `,
  // This migration adds `is_incomplete`, which marks a project whose import has not finished. After a restart,
  // `Control.recover` removes such projects.
  `
  ALTER TABLE projects ADD COLUMN is_incomplete INTEGER NOT NULL DEFAULT 0;
  `,
  // Project owners get more privileges. This migration marks each branch's roles as unread, so that its next compute
  // start grants them (compute/admin/owner-privileges.ts).
  `
  UPDATE branches SET catalog_is_seen = 0;
  `,
  // This migration adds the columns needed to undo a merge, such as the LSN of the merge's commit in the target branch.
  // It also adds a table of conflict resolutions.
  `
  ALTER TABLE merges ADD COLUMN db_name TEXT;
  ALTER TABLE merges ADD COLUMN before_lsn INTEGER;
  ALTER TABLE merges ADD COLUMN after_lsn INTEGER;
  ALTER TABLE merges ADD COLUMN undone_at INTEGER;
  ALTER TABLE merges ADD COLUMN is_partial INTEGER NOT NULL DEFAULT 0;
  CREATE TABLE settled_conflicts (
    from_timeline_id TEXT NOT NULL,
    into_timeline_id TEXT NOT NULL,
    conflict_id TEXT NOT NULL,
    settlement TEXT NOT NULL,
    PRIMARY KEY (from_timeline_id, into_timeline_id, conflict_id)
  ) STRICT;
  `,
  // This migration makes each branch's next compute start create a new view, which lists the project's computes
  // (compute/pgdata/compute-nodes.ts). It does so by clearing `catalog_is_seen` on every branch.
  `
  UPDATE branches SET catalog_is_seen = 0;
  `,
  // This migration adds the table `started_merges`, so that a crash cannot lose the record of a merge. The record is
  // stored there before the merge commits. After a crash, the platform records the merge if its transaction committed
  // (merge-records.ts).
  `
  CREATE TABLE started_merges (
    into_timeline_id TEXT NOT NULL,
    xid TEXT NOT NULL,
    record TEXT NOT NULL,
    PRIMARY KEY (into_timeline_id, xid)
  ) STRICT;
  `,
  `
  ALTER TABLE branches ADD COLUMN ids_ahead INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE branches ADD COLUMN ids_apart INTEGER NOT NULL DEFAULT 0;
  `,
  // This migration tracks the offsets of branches' sequences, so that none is reused and the offset of each past state
  // is known (disjoint-sequences.ts).
  `
  ALTER TABLE projects ADD COLUMN ids_taken INTEGER NOT NULL DEFAULT 0;
  UPDATE projects SET ids_taken = COALESCE((SELECT max(max(ids_ahead, ids_apart)) ` +
    `FROM branches WHERE project_id = projects.id), 0);
  CREATE TABLE ids_moves (
    timeline_id TEXT NOT NULL,
    lsn INTEGER NOT NULL,
    ids_ahead INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX ids_moves_of_timeline ON ids_moves (timeline_id, lsn);
  `,
  // This migration adds compute sizes (compute-size.ts). Earlier releases stored size limits but did not enforce them.
  // Those stored limits stay unenforced until a user sets the limits again.
  `
  ALTER TABLE endpoints ADD COLUMN size_cu REAL;
  ALTER TABLE endpoints ADD COLUMN size_reason TEXT;
  UPDATE projects SET default_endpoint_settings =
    json_remove(default_endpoint_settings, '$.autoscaling_limit_min_cu', '$.autoscaling_limit_max_cu');
  `,
  // This migration gives the merge and password tables a column to order by, because Postgres has no equivalent of
  // SQLite's rowid.
  `
  CREATE TABLE ordered_merges (
    sequence INTEGER PRIMARY KEY AUTOINCREMENT,
    from_timeline_id TEXT NOT NULL,
    from_lsn INTEGER NOT NULL,
    into_timeline_id TEXT NOT NULL,
    merged_at INTEGER NOT NULL,
    db_name TEXT,
    before_lsn INTEGER,
    after_lsn INTEGER,
    undone_at INTEGER,
    is_partial INTEGER NOT NULL DEFAULT 0
  ) STRICT;
  INSERT INTO ordered_merges
    SELECT rowid, from_timeline_id, from_lsn, into_timeline_id, merged_at, db_name, before_lsn, after_lsn, ` +
    `undone_at, is_partial FROM merges;
  DROP TABLE merges;
  ALTER TABLE ordered_merges RENAME TO merges;
  CREATE INDEX merges_from ON merges (from_timeline_id);
  CREATE INDEX merges_into ON merges (into_timeline_id);
  ALTER TABLE passwords ADD COLUMN created_at INTEGER NOT NULL DEFAULT 0;
  UPDATE passwords SET created_at = rowid;
  `,
  // From here on, each migration also runs on Postgres, with only the type names changed
  // (control/metadata/postgres-schema.ts).
  //
  // This migration stores which schema objects of a merge's source and target correspond, so that the next merge can
  // follow renames (merge/scope/counterparts.ts).
  `
  ALTER TABLE merges ADD COLUMN counterparts TEXT;
  `,
  // This migration adds the column `remembered`. It stores the values that a cherry-pick copied, and the rows to which
  // a merge gave new IDs in the target (earlier-merges.ts).
  `
  ALTER TABLE merges ADD COLUMN remembered TEXT;
  `,
  // This migration adds `undone_lsn`, the LSN in the target branch at which a merge was undone. Earlier undos did not
  // record it, so it is estimated, normally as the end of the merge. But the target might have been the source of other
  // merges before the undo. The estimate is then just past the highest LSN that those merges read.
  `
  ALTER TABLE merges ADD COLUMN undone_lsn INTEGER;
  UPDATE merges SET undone_lsn = COALESCE((
      SELECT max(later.from_lsn) + 1 FROM merges AS later
      WHERE later.from_timeline_id = merges.into_timeline_id AND later.from_lsn >= merges.after_lsn ` +
    `AND later.merged_at <= merges.undone_at
    ), after_lsn) WHERE undone_at IS NOT NULL;
  `,
  // An operation's row stores the display name of its branch, because the row outlives the branch (branch-labels.ts).
  `
  ALTER TABLE operations ADD COLUMN branch_label TEXT;
  `,
  // This migration adds the tables of a multi-host cluster, such as its nodes. They stay empty on a single machine.
  `
  CREATE TABLE nodes (
    id TEXT PRIMARY KEY,
    role TEXT NOT NULL,
    number INTEGER NOT NULL,
    secret_hash TEXT NOT NULL UNIQUE,
    host TEXT NOT NULL,
    port INTEGER NOT NULL,
    version TEXT NOT NULL,
    created_at INTEGER NOT NULL
  ) STRICT;
  CREATE TABLE placements (
    endpoint_id TEXT PRIMARY KEY,
    node_id TEXT NOT NULL REFERENCES nodes (id)
  ) STRICT;
  `,
  `
  CREATE TABLE attachments (
    tenant_id TEXT PRIMARY KEY,
    safekeeper_group INTEGER NOT NULL,
    node_id TEXT REFERENCES nodes (id),
    generation INTEGER UNIQUE,
    is_pinned INTEGER NOT NULL
  ) STRICT;
  `,
  `
  ALTER TABLE nodes ADD COLUMN pod_name TEXT;
  ALTER TABLE nodes ADD COLUMN pod_uid TEXT;
  ALTER TABLE nodes ADD COLUMN project_id TEXT;
  `,
  `
  CREATE TABLE shard_layouts (
    timeline_id TEXT NOT NULL,
    version INTEGER NOT NULL,
    since_us INTEGER NOT NULL,
    source_timeline_id TEXT,
    db_name TEXT NOT NULL,
    db_oid INTEGER NOT NULL,
    shards TEXT NOT NULL,
    next_number INTEGER NOT NULL,
    PRIMARY KEY (timeline_id, version)
  ) STRICT;
  `,
  `
  ALTER TABLE branches ADD COLUMN pg_version INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE branches ADD COLUMN upgraded_lsn INTEGER;
  UPDATE branches SET pg_version = (SELECT projects.pg_version FROM projects WHERE projects.id = branches.project_id);
  `,
  // This migration adds users and their roles, the owners and limits of API keys, and restricted branches.
  `
  CREATE TABLE users (
    id TEXT PRIMARY KEY,
    name TEXT NOT NULL,
    is_admin INTEGER NOT NULL,
    created_at INTEGER NOT NULL
  ) STRICT;
  CREATE TABLE members (
    user_id TEXT NOT NULL REFERENCES users (id) ON DELETE CASCADE,
    project_id TEXT NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    role TEXT NOT NULL,
    PRIMARY KEY (user_id, project_id)
  ) STRICT;
  ALTER TABLE api_keys ADD COLUMN user_id TEXT;
  ALTER TABLE api_keys ADD COLUMN expires_at INTEGER;
  ALTER TABLE api_keys ADD COLUMN sandbox_branch_id TEXT;
  ALTER TABLE api_keys ADD COLUMN max_branches INTEGER;
  ALTER TABLE api_keys ADD COLUMN branch_ttl_seconds INTEGER;
  ALTER TABLE branches ADD COLUMN restricted INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE branches ADD COLUMN owner_user_id TEXT;
  ALTER TABLE branches ADD COLUMN owner_key_id INTEGER;
  ALTER TABLE branches ADD COLUMN owner_name TEXT;
  ALTER TABLE projects ADD COLUMN restricted_branching TEXT NOT NULL DEFAULT 'maintainers';
  `,
  // This migration records the copies of a branch, and the credentials that a branch has inherited.
  `
  ALTER TABLE branches ADD COLUMN copy_of TEXT;
  ALTER TABLE branches ADD COLUMN inherited_secrets TEXT;
  ALTER TABLE branches ADD COLUMN isolated_lsn INTEGER NOT NULL DEFAULT 0;
  `,
  // This migration adds the audit log and the consumption history, which earlier releases stored in files.
  `
  CREATE TABLE audit_entries (
    sequence INTEGER PRIMARY KEY AUTOINCREMENT,
    id TEXT NOT NULL UNIQUE,
    at INTEGER NOT NULL,
    kind TEXT NOT NULL,
    request_id TEXT NOT NULL,
    key_id INTEGER NOT NULL,
    key_name TEXT NOT NULL,
    user_id TEXT,
    user_name TEXT,
    address TEXT NOT NULL,
    method TEXT NOT NULL,
    path TEXT NOT NULL,
    project_id TEXT,
    entity TEXT NOT NULL,
    fields TEXT NOT NULL,
    status INTEGER NOT NULL,
    error TEXT,
    count INTEGER NOT NULL,
    last_at INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX audit_entries_at ON audit_entries (at, sequence);
  CREATE INDEX audit_entries_project ON audit_entries (project_id, at, sequence);
  CREATE TABLE consumption_periods (
    project_id TEXT NOT NULL,
    unit TEXT NOT NULL,
    start INTEGER NOT NULL,
    branch_id TEXT NOT NULL,
    active_ms INTEGER NOT NULL,
    compute_ms REAL NOT NULL,
    written_bytes INTEGER NOT NULL,
    stored_byte_hours REAL NOT NULL,
    stored_bytes INTEGER NOT NULL,
    PRIMARY KEY (project_id, unit, start, branch_id)
  ) STRICT;
  CREATE INDEX consumption_periods_start ON consumption_periods (unit, start);
  CREATE TABLE consumption_lsns (timeline_id TEXT PRIMARY KEY, lsn INTEGER NOT NULL) STRICT;
  CREATE TABLE consumption_beginnings (at INTEGER NOT NULL) STRICT;
  `,
  // This migration adds merge requests and their reviews.
  `
  CREATE TABLE merge_requests (
    id TEXT PRIMARY KEY,
    project_id TEXT NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    number INTEGER NOT NULL,
    title TEXT NOT NULL,
    status TEXT NOT NULL,
    source_branch_id TEXT NOT NULL,
    source_branch_name TEXT NOT NULL,
    branch_id TEXT NOT NULL,
    branch_name TEXT NOT NULL,
    requester_user_id TEXT,
    requester_key_id INTEGER,
    requester_name TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    closed_at INTEGER,
    closed_by TEXT,
    reason TEXT
  ) STRICT;
  CREATE UNIQUE INDEX merge_requests_number ON merge_requests (project_id, number);
  CREATE INDEX merge_requests_status ON merge_requests (status);
  CREATE TABLE merge_reviews (
    id TEXT PRIMARY KEY,
    request_id TEXT NOT NULL REFERENCES merge_requests (id) ON DELETE CASCADE,
    review TEXT NOT NULL,
    created_at INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX merge_reviews_request ON merge_reviews (request_id);
  `,
  // This migration adds single sign-on identities, invitations, and the record of the passwords that users have seen.
  `
  ALTER TABLE users ADD COLUMN origin TEXT NOT NULL DEFAULT 'invitation';
  ALTER TABLE users ADD COLUMN issuer TEXT;
  ALTER TABLE users ADD COLUMN subject TEXT;
  ALTER TABLE users ADD COLUMN email TEXT;
  ALTER TABLE users ADD COLUMN is_admin_by_group INTEGER NOT NULL DEFAULT 0;
  CREATE UNIQUE INDEX users_by_identity ON users (issuer, subject);
  ALTER TABLE members ADD COLUMN is_by_group INTEGER NOT NULL DEFAULT 0;
  CREATE TABLE invitations (
    hash TEXT PRIMARY KEY,
    user_id TEXT NOT NULL UNIQUE REFERENCES users (id) ON DELETE CASCADE,
    created_by TEXT REFERENCES users (id) ON DELETE CASCADE,
    expires_at INTEGER NOT NULL
  ) STRICT;
  CREATE TABLE seen_passwords (
    user_name TEXT NOT NULL,
    project_id TEXT NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    scram_verifier TEXT NOT NULL,
    PRIMARY KEY (user_name, scram_verifier)
  ) STRICT;
  `,
  // This migration adds masked branches.
  `
  CREATE TABLE masked_branches (
    id TEXT PRIMARY KEY REFERENCES branches (id) ON DELETE CASCADE,
    source_branch_id TEXT NOT NULL,
    sealed_secret BLOB NOT NULL,
    refresh_seconds INTEGER,
    source_timeline_id TEXT,
    source_lsn INTEGER,
    source_at INTEGER,
    operation_id TEXT,
    started_at INTEGER,
    ended_at INTEGER,
    error TEXT
  ) STRICT;
  CREATE TABLE masking_rules (
    id TEXT PRIMARY KEY REFERENCES branches (id) ON DELETE CASCADE,
    rules TEXT,
    neon_rules TEXT
  ) STRICT;
  CREATE TABLE masked_refreshes (
    timeline_id TEXT NOT NULL,
    from_lsn INTEGER NOT NULL,
    to_lsn INTEGER,
    PRIMARY KEY (timeline_id, from_lsn)
  ) STRICT;
  `,
  // This migration adds branches that follow an outside Postgres.
  `
  ALTER TABLE branches ADD COLUMN follow_method TEXT;
  CREATE TABLE follows (
    id TEXT PRIMARY KEY,
    project_id TEXT NOT NULL,
    branch_id TEXT NOT NULL,
    timeline_id TEXT NOT NULL UNIQUE,
    method TEXT NOT NULL,
    source_label TEXT NOT NULL,
    sealed_source BLOB,
    exclusions TEXT NOT NULL,
    copied_lsn INTEGER,
    copied_at INTEGER,
    stop_reason TEXT,
    stop_message TEXT,
    stopped_at INTEGER,
    released_at INTEGER,
    ended_at INTEGER,
    created_at INTEGER NOT NULL
  ) STRICT;
  `,
  // This migration records that a followed source has failed over.
  `
  ALTER TABLE follows ADD COLUMN failed_over_at INTEGER;
  `,
  // This migration binds masking rules to the identity of their columns.
  `
  ALTER TABLE masking_rules ADD COLUMN review TEXT;
  `,
  // This migration adds the load on a followed source, its settings, and the slots that sources may still have.
  `
  ALTER TABLE follows ADD COLUMN copy_jobs INTEGER;
  ALTER TABLE follows ADD COLUMN slot_server TEXT;
  ALTER TABLE follows ADD COLUMN sealed_settings BLOB;
  CREATE TABLE leftover_slots (
    id TEXT PRIMARY KEY,
    slot_name TEXT NOT NULL,
    project_id TEXT NOT NULL,
    cause TEXT NOT NULL,
    source_label TEXT NOT NULL,
    sealed_source BLOB,
    slot_server TEXT,
    reason TEXT,
    created_at INTEGER NOT NULL
  ) STRICT;
  INSERT INTO leftover_slots (id, slot_name, project_id, cause, source_label, sealed_source, created_at)
    SELECT id || ' restore', id, project_id, 'restore', source_label, sealed_source, stopped_at
    FROM follows WHERE stop_reason = 'restored';
  INSERT INTO leftover_slots (id, slot_name, project_id, cause, source_label, sealed_source, created_at)
    SELECT id || ' failover', id, project_id, 'failover', source_label, NULL, failed_over_at
    FROM follows WHERE failed_over_at IS NOT NULL;
  `,
  // This migration adds strict mode, and the paths of rows: those of earlier merges, except merges of only the schema,
  // and those of upgrades by dump and restore.
  `
  ALTER TABLE projects ADD COLUMN strict_restriction INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE branches ADD COLUMN restricted_by TEXT;
  ALTER TABLE branches ADD COLUMN schema_source_id TEXT;
  CREATE TABLE row_transfers (
    sequence INTEGER PRIMARY KEY AUTOINCREMENT,
    project_id TEXT NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    from_timeline_id TEXT NOT NULL,
    from_lsn INTEGER NOT NULL,
    into_timeline_id TEXT NOT NULL,
    into_lsn INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX row_transfers_from ON row_transfers (from_timeline_id);
  CREATE INDEX row_transfers_into ON row_transfers (into_timeline_id);
  INSERT INTO row_transfers (project_id, from_timeline_id, from_lsn, into_timeline_id, into_lsn)
    WITH RECURSIVE links (parent, child) AS (
      SELECT ancestor_timeline_id, timeline_id FROM branches WHERE ancestor_timeline_id <> timeline_id
      UNION SELECT from_timeline_id, into_timeline_id FROM merges WHERE db_name IS NULL AND before_lsn = 0
    ), trees (timeline_id, root, project_id, init_source) AS (
      SELECT timeline_id, timeline_id, project_id, init_source FROM branches
      WHERE ancestor_timeline_id = timeline_id OR ancestor_timeline_id NOT IN (SELECT timeline_id FROM branches)
      UNION SELECT child, root, project_id, init_source FROM trees JOIN links ON parent = timeline_id
    )
    SELECT DISTINCT giver.project_id, from_timeline_id, from_lsn, into_timeline_id, coalesce(before_lsn, 0) + 1
    FROM merges JOIN trees AS giver ON giver.timeline_id = from_timeline_id
      JOIN trees AS taker ON taker.timeline_id = into_timeline_id
    WHERE is_partial = 1 OR giver.init_source = 'parent-data' OR giver.root = taker.root;
  INSERT INTO row_transfers (project_id, from_timeline_id, from_lsn, into_timeline_id, into_lsn)
    SELECT dumped.project_id, parent.timeline_id, coalesce(dumped.parent_lsn, 0), dumped.timeline_id, 0
    FROM branches AS dumped JOIN branches AS parent ON parent.id = dumped.parent_id
    WHERE dumped.ancestor_timeline_id = dumped.timeline_id AND dumped.upgraded_lsn IS NOT NULL;
  `,
  // This migration adds the scripts and the proposed masking rules of merge requests.
  `
  ALTER TABLE merge_requests ADD COLUMN revision INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE merge_requests ADD COLUMN script TEXT;
  ALTER TABLE merge_requests ADD COLUMN script_run TEXT;
  ALTER TABLE masking_rules ADD COLUMN proposed TEXT;
  CREATE TABLE merge_attachments (
    id TEXT PRIMARY KEY REFERENCES merge_requests (id) ON DELETE CASCADE,
    script_sql TEXT,
    masking_rules TEXT
  ) STRICT;
  `,
  // This migration adds the history of masking rules, and assumes which passwords the existing API keys have seen.
  `
  CREATE TABLE rule_versions (
    sequence INTEGER PRIMARY KEY AUTOINCREMENT,
    project_id TEXT NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    branch_id TEXT NOT NULL,
    timeline_id TEXT NOT NULL,
    lsn INTEGER NOT NULL,
    source_timeline_id TEXT NOT NULL,
    rules TEXT NOT NULL
  ) STRICT;
  INSERT INTO seen_passwords (user_name, project_id, scram_verifier)
    SELECT 'key ' || api_keys.id, min(branches.project_id), roles.scram_verifier
    FROM api_keys JOIN branches ON branches.project_id = coalesce(api_keys.project_id, branches.project_id)
      JOIN roles ON roles.branch_id = branches.id
    WHERE api_keys.scope = 'all' AND api_keys.last_used_at IS NOT NULL AND roles.scram_verifier <> ''
      AND (api_keys.sandbox_branch_id IS NULL OR branches.owner_key_id = api_keys.id)
      AND (api_keys.user_id IS NULL OR EXISTS (
        SELECT 1 FROM users JOIN seen_passwords AS seen ON seen.user_name = lower(users.name)
        WHERE users.id = api_keys.user_id AND seen.scram_verifier = roles.scram_verifier))
    GROUP BY api_keys.id, roles.scram_verifier;
  `,
  // This migration adds the kind and the holder of a branch, which kept-for.ts fills. SQLite uses a partial index for
  // each term of an OR, but not for a value of an IN list.
  `
  ALTER TABLE branches ADD COLUMN kind TEXT NOT NULL DEFAULT 'branch';
  ALTER TABLE branches ADD COLUMN holder TEXT;
  CREATE INDEX branches_kind ON branches (kind, holder)
    WHERE kind = 'snapshot' OR kind = 'shard' OR kind = 'merge_base' OR kind = 'schema_source' OR kind = 'temporary';
  `,
  // This migration adds the indexes that keep lookups and scheduled jobs from reading every project or branch.
  `
  CREATE INDEX projects_name ON projects (name);
  CREATE INDEX projects_created ON projects (created_at, id);
  CREATE INDEX projects_recoverable ON projects (recoverable_until) WHERE recoverable_until IS NOT NULL;
  CREATE INDEX branches_project ON branches (project_id);
  CREATE INDEX branches_restricted ON branches (project_id, restricted) WHERE restricted = 1;
  CREATE INDEX branches_init_source ON branches (init_source);
  CREATE INDEX branches_scheduled ON branches (deleted_at) WHERE backup_schedule <> '[]';
  `,
  // This migration adds the kind of each operation's job, its cancellation and its point of no return.
  `
  ALTER TABLE operations ADD COLUMN kind TEXT;
  ALTER TABLE operations ADD COLUMN cancelled_at INTEGER;
  ALTER TABLE operations ADD COLUMN committed_at INTEGER;
  `,
  // This migration adds quotas.
  `
  CREATE TABLE quotas (
    id TEXT PRIMARY KEY,
    project_id TEXT REFERENCES projects (id) ON DELETE CASCADE,
    user_id TEXT,
    key_id INTEGER,
    storage_bytes INTEGER NOT NULL,
    logical_size_bytes INTEGER NOT NULL,
    active_computes INTEGER NOT NULL,
    compute_size_cu REAL NOT NULL,
    is_isolated INTEGER NOT NULL
  ) STRICT;
  CREATE INDEX branches_owner_user ON branches (owner_user_id) WHERE owner_user_id IS NOT NULL;
  CREATE INDEX branches_owner_key ON branches (owner_key_id) WHERE owner_key_id IS NOT NULL;
  `,
  // This migration adds the time of an endpoint's next scheduled job.
  `
  ALTER TABLE endpoints ADD COLUMN next_job_at INTEGER;
  CREATE INDEX endpoints_next_job ON endpoints (next_job_at) WHERE next_job_at IS NOT NULL;
  `,
  // This migration adds the Postgres build of each branch and project. core/pg-builds.ts fills it in.
  `
  ALTER TABLE projects ADD COLUMN pg_build TEXT;
  ALTER TABLE branches ADD COLUMN pg_build TEXT;
  CREATE INDEX branches_without_build ON branches (pg_version) WHERE pg_build IS NULL;
  `,
  // This migration adds the commits of merges and reverts, with who has run or approved them.
  `
  CREATE TABLE merge_commits (
    timeline_id TEXT NOT NULL,
    lsn INTEGER NOT NULL,
    kind TEXT NOT NULL,
    merged_by TEXT,
    reverted TEXT
  ) STRICT;
  CREATE INDEX merge_commits_lsn ON merge_commits (timeline_id, lsn);
  `,
  // This migration keeps the existing copies from connecting to other servers, and from using their originals' slots.
  // A protected branch serves an application, so it does not count as a copy.
  `
  ALTER TABLE branches ADD COLUMN allows_outbound INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE branches ADD COLUMN own_slots TEXT DEFAULT '[]';
  UPDATE branches SET allows_outbound = 1 WHERE (is_default = 1 OR protected = 1) AND follow_method IS NULL;
  UPDATE branches SET own_slots = NULL WHERE is_default = 1 OR protected = 1 OR follow_method IS NOT NULL;
  UPDATE branches SET copies_subscriptions = 2 WHERE copies_subscriptions = 0 AND own_slots = '[]' AND kind = 'branch';
  `,
  // This migration gives each branch its own passwords.
  `
  ALTER TABLE branches ADD COLUMN passwords_lsn INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE roles ADD COLUMN original_verifier TEXT;
  CREATE INDEX passwords_role ON passwords (project_id, role_name);
  CREATE INDEX passwords_holder ON passwords (sealed_for);
  `,
  // This migration turns on strict mode, in which only maintainers branch from restricted branches.
  `
  UPDATE projects SET strict_restriction = 1, restricted_branching = 'maintainers';
  `,
  // This migration adds withdrawn passwords, conditional roles, the checks with the identity provider and WAL keys. The
  // passwords of earlier withdrawals stay valid on the branches that use them now, but no recovery revives them.
  `
  ALTER TABLE seen_passwords ADD COLUMN branch_id TEXT;
  ALTER TABLE seen_passwords ADD COLUMN seen_at INTEGER;
  CREATE INDEX roles_verifier ON roles (scram_verifier);
  CREATE TABLE withdrawn_passwords (
    project_id TEXT NOT NULL REFERENCES projects (id) ON DELETE CASCADE,
    scram_verifier TEXT NOT NULL,
    kept_on TEXT NOT NULL,
    is_accepted INTEGER NOT NULL,
    PRIMARY KEY (project_id, scram_verifier, kept_on)
  ) STRICT;
  INSERT INTO withdrawn_passwords (project_id, scram_verifier, kept_on, is_accepted)
    SELECT DISTINCT seen.project_id, seen.scram_verifier, coalesce(live.id, ''), 0
    FROM seen_passwords AS seen LEFT JOIN (
      SELECT branches.id, roles.scram_verifier
      FROM roles JOIN branches ON branches.id = roles.branch_id JOIN projects ON projects.id = branches.project_id
      WHERE branches.kind = 'branch' AND branches.deleted_at IS NULL AND projects.deleted_at IS NULL
    ) AS live ON live.scram_verifier = seen.scram_verifier
    WHERE seen.user_name NOT LIKE 'key %' AND NOT EXISTS (
      SELECT 1 FROM users LEFT JOIN members ON members.user_id = users.id AND members.project_id = seen.project_id
      WHERE lower(users.name) = seen.user_name AND (users.is_admin = 1 OR members.role = 'maintainer'
        OR members.role = 'developer' AND EXISTS (
          SELECT 1 FROM roles JOIN branches ON branches.id = roles.branch_id
          WHERE roles.scram_verifier = seen.scram_verifier AND branches.owner_user_id = users.id)));
  CREATE TABLE conditional_roles (
    user_id TEXT NOT NULL REFERENCES users (id) ON DELETE CASCADE,
    project_id TEXT NOT NULL,
    granted_by TEXT NOT NULL,
    role TEXT NOT NULL,
    PRIMARY KEY (user_id, project_id, granted_by)
  ) STRICT;
  INSERT INTO conditional_roles (user_id, project_id, granted_by, role)
    SELECT user_id, project_id, '', role FROM members WHERE is_by_group = 1
    UNION ALL SELECT id, '', '', 'admin' FROM users WHERE is_admin = 1 AND is_admin_by_group = 1;
  ALTER TABLE members ADD COLUMN own_role TEXT;
  ALTER TABLE users ADD COLUMN confirmed_at INTEGER;
  ALTER TABLE users ADD COLUMN is_suspended INTEGER NOT NULL DEFAULT 0;
  ALTER TABLE users ADD COLUMN sealed_refresh_token BLOB;
  CREATE TABLE removed_identities (
    issuer TEXT NOT NULL,
    subject TEXT NOT NULL,
    PRIMARY KEY (issuer, subject)
  ) STRICT;
  ALTER TABLE api_keys ADD COLUMN wal_timeline_id TEXT;
  `,
  // This migration adds the key with which a key was created. Earlier keys depend on no other key.
  'ALTER TABLE api_keys ADD COLUMN parent_key_id INTEGER;',
  // This migration adds the key with which an invitation link was created. Earlier links depend on no key.
  'ALTER TABLE invitations ADD COLUMN parent_key_id INTEGER;',
  // This migration adds the timeline of a removed backup. It is unknown for backups that were removed earlier.
  // It also adds what is known about a followed source's application, and the watch after a cutover.
  // It adds the commit time and the LSNs at which a shard layout began, which are unknown for earlier layouts.
  // It marks the next job as unknown for the endpoints that jobs did not wake, so that production's are read once.
  // It adds the agents of a cluster that hold unlogged rows.
  `
  ALTER TABLE restores ADD COLUMN removed_timeline_id TEXT;
  ALTER TABLE follows ADD COLUMN application TEXT;
  ALTER TABLE follows ADD COLUMN watch TEXT;
  ALTER TABLE follows ADD COLUMN sealed_late_writes BLOB;
  ALTER TABLE shard_layouts ADD COLUMN commit_us INTEGER;
  ALTER TABLE shard_layouts ADD COLUMN switch_lsns TEXT;
  CREATE TABLE unlogged_holders (
    timeline_id TEXT PRIMARY KEY,
    node_id TEXT NOT NULL REFERENCES nodes (id) ON DELETE CASCADE
  ) STRICT;
  UPDATE endpoints SET next_job_at = 0
    WHERE settings LIKE '%"cron.database_name"%' AND settings NOT LIKE '%"strata.wake_for_jobs":"on"%';
  `,
];
