/**
 * The Postgres settings that an endpoint may override (`pg_settings`), for its sessions and background processes. They
 * control planning, vacuum, logging, statistics and resource limits. None affects the meaning of a statement, the
 * durability of commits, or the location of files and libraries. Postgres itself validates that its version has the
 * setting and accepts the value.
 */
export const ENDPOINT_SETTINGS: ReadonlySet<string> = new Set(
  `
  work_mem maintenance_work_mem autovacuum_work_mem logical_decoding_work_mem hash_mem_multiplier temp_buffers
  temp_file_limit vacuum_buffer_usage_limit shared_buffers

  effective_cache_size effective_io_concurrency maintenance_io_concurrency random_page_cost seq_page_cost
  cpu_tuple_cost cpu_index_tuple_cost cpu_operator_cost
  parallel_setup_cost parallel_tuple_cost min_parallel_table_scan_size min_parallel_index_scan_size
  parallel_leader_participation
  max_parallel_workers max_parallel_workers_per_gather max_parallel_maintenance_workers
  constraint_exclusion cursor_tuple_fraction default_statistics_target from_collapse_limit join_collapse_limit
  plan_cache_mode recursive_worktable_factor
  enable_async_append enable_bitmapscan enable_distinct_reordering enable_gathermerge enable_group_by_reordering
  enable_hashagg enable_hashjoin enable_incremental_sort enable_indexonlyscan enable_indexscan enable_material
  enable_memoize enable_mergejoin enable_nestloop enable_parallel_append enable_parallel_hash enable_partition_pruning
  enable_partitionwise_aggregate enable_partitionwise_join enable_presorted_aggregate enable_self_join_elimination
  enable_seqscan enable_sort enable_tidscan
  geqo geqo_effort geqo_generations geqo_pool_size geqo_seed geqo_selection_bias geqo_threshold jit jit_above_cost
  jit_inline_above_cost jit_optimize_above_cost
  gin_fuzzy_search_limit gin_pending_list_limit default_text_search_config enable_eager_aggregate
  min_eager_agg_group_size

  autovacuum autovacuum_analyze_scale_factor autovacuum_analyze_threshold autovacuum_freeze_max_age
  autovacuum_max_workers autovacuum_multixact_freeze_max_age autovacuum_naptime autovacuum_vacuum_cost_delay
  autovacuum_vacuum_cost_limit autovacuum_vacuum_insert_scale_factor autovacuum_vacuum_insert_threshold
  autovacuum_vacuum_max_threshold autovacuum_vacuum_scale_factor autovacuum_vacuum_threshold
  autovacuum_max_parallel_workers autovacuum_analyze_score_weight autovacuum_freeze_score_weight
  autovacuum_multixact_freeze_score_weight autovacuum_vacuum_insert_score_weight autovacuum_vacuum_score_weight
  vacuum_cost_delay vacuum_cost_limit vacuum_cost_page_dirty vacuum_cost_page_hit vacuum_cost_page_miss
  vacuum_failsafe_age vacuum_freeze_min_age vacuum_freeze_table_age vacuum_max_eager_freeze_failure_rate
  vacuum_multixact_failsafe_age vacuum_multixact_freeze_min_age vacuum_multixact_freeze_table_age
  bgwriter_delay bgwriter_lru_maxpages bgwriter_lru_multiplier commit_delay commit_siblings

  client_connection_check_interval deadlock_timeout idle_in_transaction_session_timeout idle_session_timeout
  lock_timeout statement_timeout transaction_timeout

  log_autoanalyze_min_duration log_autovacuum_min_duration log_checkpoints log_connections log_disconnections
  log_duration log_error_verbosity log_executor_stats log_lock_failures log_lock_waits log_min_duration_sample
  log_min_duration_statement log_min_error_statement log_parameter_max_length log_parameter_max_length_on_error
  log_parser_stats log_planner_stats log_recovery_conflict_waits log_replication_commands log_statement
  log_statement_sample_rate log_statement_stats log_temp_files log_transaction_sample_rate
  compute_query_id track_activity_query_size track_cost_delay_timing track_functions track_io_timing track_wal_io_timing
  pg_stat_statements.track pg_stat_statements.track_planning pg_stat_statements.track_utility

  cron.database_name cron.log_run cron.log_statement cron.max_running_jobs cron.timezone

  max_connections max_locks_per_transaction max_pred_locks_per_page max_pred_locks_per_relation
  max_pred_locks_per_transaction max_worker_processes
  `
    .trim()
    .split(/\s+/),
);

/**
 * The allowed ranges of the Postgres settings that size a compute's resources. Each minimum is what a compute needs to
 * start, and each maximum is what fits in its memory. Postgres would accept larger values and then fail to start.
 */
export const SETTING_LIMITS: Readonly<Record<string, readonly [least: number, most: number]>> = {
  autovacuum_max_workers: [1, 64],
  max_connections: [20, 2000],
  max_locks_per_transaction: [64, 1024],
  max_pred_locks_per_transaction: [64, 1024],
  max_worker_processes: [8, 256],
  track_activity_query_size: [100, 65_536],
};

/** Setting values by name. Numbers and booleans are stored as text, as in postgresql.conf. */
export type PgSettings = Readonly<Record<string, string>>;

/** Where the value of a memory setting comes from. `buffers` means that it follows `shared_buffers`. */
export const SETTING_SOURCES = ['user', 'size', 'data', 'host', 'buffers'] as const;

/** A setting of a running compute that Strata derives, unless a user sets it. */
export interface TunedSetting {
  readonly name: string;
  readonly value: string;
  readonly source: (typeof SETTING_SOURCES)[number];
  /** Why the value is lower than its source calls for, or what the next start changes. */
  readonly note?: string;
  /** The value that the next start would choose on a host with enough memory, if that calls for a restart. */
  readonly next_value?: string;
}

/** The Postgres major version that introduced each setting. Settings that exist in Postgres 15 are not listed. */
const FIRST_VERSIONS: Readonly<Record<string, number>> = {
  enable_presorted_aggregate: 16,
  vacuum_buffer_usage_limit: 16,
  enable_group_by_reordering: 17,
  transaction_timeout: 17,
  autovacuum_vacuum_max_threshold: 18,
  enable_distinct_reordering: 18,
  enable_self_join_elimination: 18,
  log_lock_failures: 18,
  track_cost_delay_timing: 18,
  vacuum_max_eager_freeze_failure_rate: 18,
  autovacuum_analyze_score_weight: 19,
  autovacuum_freeze_score_weight: 19,
  autovacuum_max_parallel_workers: 19,
  autovacuum_multixact_freeze_score_weight: 19,
  autovacuum_vacuum_insert_score_weight: 19,
  autovacuum_vacuum_score_weight: 19,
  enable_eager_aggregate: 19,
  log_autoanalyze_min_duration: 19,
  min_eager_agg_group_size: 19,
};

/**
 * Omits the settings that this Postgres major version does not support, because they would prevent it from starting. An
 * endpoint can get such settings from its project's defaults, or through a restore.
 */
export function settingsForVersion(settings: PgSettings, pgVersion: number): PgSettings {
  const firstVersionOf = (name: string, value: string): number =>
    name === 'log_connections' && /receipt|auth|setup|all/i.test(value) ? 18 : (FIRST_VERSIONS[name] ?? 0);
  return Object.fromEntries(Object.entries(settings).filter((setting) => firstVersionOf(...setting) <= pgVersion));
}
