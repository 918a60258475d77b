/**
 * The part of a server's configuration that a copy needs: the settings that change results or plans. The others
 * describe its machine.
 */

type Described = Readonly<Record<'name' | 'category' | 'context' | 'source', string>>;
export type SessionSetting = Described & Readonly<Record<'reset_val' | 'boot_val', string>>;

/** The settings that the text or the result of an expression can depend on, with their values in a compute. */
export const EXPRESSION_DEFAULTS: Readonly<Record<string, string>> = {
  ...{ timezone: 'UTC', timezone_abbreviations: 'Default', datestyle: 'ISO, MDY', intervalstyle: 'postgres' },
  ...{ extra_float_digits: '1', bytea_output: 'hex', xmlbinary: 'base64', lc_numeric: 'C', lc_time: 'C' },
  ...{ default_text_search_config: 'pg_catalog.english', transform_null_equals: 'off', search_path: '"$user", public' },
};
const PORTABLE = new Set([
  ...Object.keys(EXPRESSION_DEFAULTS),
  ...['lc_monetary', 'xmloption', 'array_nulls', 'backslash_quote', 'standard_conforming_strings', 'row_security'],
  ...['quote_all_identifiers', 'escape_string_warning', 'client_min_messages', 'check_function_bodies'],
  ...['default_transaction_isolation', 'default_transaction_deferrable', 'default_toast_compression'],
  ...['statement_timeout', 'lock_timeout', 'transaction_timeout', 'idle_in_transaction_session_timeout'],
  ...['idle_session_timeout', 'gin_fuzzy_search_limit', 'synchronize_seqscans', 'lo_compat_privileges'],
  ...['work_mem', 'hash_mem_multiplier', 'max_parallel_workers_per_gather', 'parallel_leader_participation'],
]);

/**
 * Returns a JSON array of `SessionSetting`. It is empty for Strata, which derives its settings from a compute's size.
 * If the session has changed a setting, `source` no longer tells whether `reset_val` is that of its role.
 */
export const SESSION_SETTINGS_QUERY = `SELECT coalesce(json_agg(s), '[]') FROM (
  SELECT lower(name) AS name, category, context, reset_val, boot_val,
    CASE WHEN source = 'session' AND name IN (
      SELECT split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting WHERE pg_get_userbyid(setrole) = session_user
    ) THEN 'user' ELSE source END AS source
  FROM pg_settings WHERE source <> 'default' AND pg_get_userbyid(10) <> 'strata_admin') AS s`;

export function isPortable({ name, category, context, source }: Described): boolean {
  if (name.includes('.')) return (context === 'user' || name === 'plpgsql.variable_conflict') && source !== 'default';
  // A server translates the categories, so the planner's settings are also recognized by their names.
  const isOfPlanner = /^enable_|^geqo|^jit$|_cost$|_collapse_limit$|^effective_cache_size$|_statistics_target$/;
  return PORTABLE.has(name) || category.startsWith('Query Tuning') || isOfPlanner.test(name);
}

/**
 * Returns the server's settings that differ from a compute's, as `name=value`. `hidden` names those whose values the
 * session could not see, because its role or its connection string overrides them.
 */
export function serverSettingsOf(session: readonly SessionSetting[]): { configs: string[]; hidden: string[] } {
  const { shown = [], hidden = [] } = Object.groupBy(session.filter(isPortable), ({ source }) =>
    /user|client/.test(source) ? 'hidden' : 'shown',
  );
  const changed = shown.filter(
    ({ name, reset_val, boot_val }) =>
      reset_val.replace(/^C\.utf-?8$/i, 'C') !== (EXPRESSION_DEFAULTS[name] ?? boot_val),
  );
  return { configs: changed.map((each) => `${each.name}=${each.reset_val}`), hidden: hidden.map(({ name }) => name) };
}

/** Selects pg_cron's time zone as a setting, if the role can read it. pg_cron has it from version 1.5 on. */
export const SCHEDULER_SETTINGS_QUERY = `SELECT coalesce(json_object_agg(name, setting), '{}') AS settings
  FROM pg_settings WHERE name = 'cron.timezone' AND setting <> boot_val AND setting ~ '^[[:alnum:]_/+:.<>,-]{1,255}$'`;
