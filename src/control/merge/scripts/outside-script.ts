/**
 * Writes an approved script for the server that a branch follows. It runs there as it did in the rehearsal: the same
 * statements in the same transactions, as the same role and with that role's settings. It has no psql command.
 */
import type { ScriptStatement, ScriptStep } from '../../../api/scripts/script-runner.ts';
import { DEFAULT_LOCK_TIMEOUT_MS } from '../../../api/v2/rehearsal/scripts.ts';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import { DEFAULT_ROLE_NAME } from '../../core/identifiers.ts';

export interface ApprovedScript {
  readonly role: string;
  readonly steps: readonly ScriptStep[];
  readonly settings?: Readonly<Record<string, string>> | undefined;
  readonly lockTimeoutMs?: number | undefined;
}

/** SET ROLE does not apply the role's settings. */
const ROLE_SETTINGS = `  PERFORM set_config(name, substr(config, length(name) + 2), false) FROM (
    SELECT config, lower(split_part(config, '=', 1)) AS name FROM pg_db_role_setting, unnest(setconfig) AS config
    WHERE setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = current_user))
      AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    ORDER BY setrole, setdatabase) AS own
  WHERE name NOT IN ('role', 'lock_timeout')
    AND name NOT IN (SELECT lower(name) FROM pg_settings WHERE context <> 'user')`;
const SUSPEND_TIMEOUT = `DO $$ BEGIN
  PERFORM set_config('script.lock_timeout', current_setting('lock_timeout'), false); END $$;
SET lock_timeout = 0;
`;
const RESUME_TIMEOUT = `DO $$ BEGIN
  PERFORM set_config('lock_timeout', current_setting('script.lock_timeout'), false); END $$;
`;
/** In the rehearsal, these statements return to the script's role, to its settings or to the lock timeout. */
const RESETS_ROLE =
  /^(?:reset\s+(?:role|session)|set\s+(?:session\s+)?(?:role|authorization)\b.*\b(?:default|none))\b/is;
const RESETS_SETTING = /^reset\s+"?([\w.]+)|^set\s+(?:session\s+)?"?([\w.]+)"?\s*(?:to|=|zone)\s*(?:default|local)$/i;

export function outsideScript(statements: readonly ScriptStatement[], approved: ApprovedScript): string {
  const { steps, lockTimeoutMs = DEFAULT_LOCK_TIMEOUT_MS } = approved;
  const role = outsideRoleOf(approved.role);
  const setRole = role === undefined ? '' : `SET ROLE ${quoteName(role)};\n`;
  const limit = `DO $$ BEGIN PERFORM set_config('lock_timeout', '${lockTimeoutMs}ms', false)
  WHERE current_setting('lock_timeout') = '0'; END $$;\n`;
  const print = ({ sql, kind, copyData, isConcurrent }: ScriptStatement): string => {
    const text = `${sql}${/--.*$/.test(sql) ? '\n' : ''};\n${copyData === undefined ? '' : `${copyData}\\.\n`}`;
    if (isConcurrent) return SUSPEND_TIMEOUT + text + RESUME_TIMEOUT;
    if (kind !== 'setting') return text;
    if (RESETS_ROLE.test(sql)) return text + setRole;
    const name = RESETS_SETTING.exec(sql)?.slice(1).join('').toLowerCase();
    const settings = name === undefined ? '' : restoreSettings(approved, name === 'time' ? 'timezone' : name);
    return text + settings + (/lock_timeout|^reset\s+all/i.test(sql) ? limit : '');
  };
  const body = steps.flatMap(({ kind, first, last }) => {
    const texts = statements.slice(first - 1, last).map(print);
    return kind === 'transaction' && statements[first - 1]!.kind !== 'begin'
      ? ['BEGIN;\n', ...texts, 'COMMIT;\n']
      : texts;
  });
  return [setRole, restoreSettings(approved, 'all'), limit, '\n', ...body].join('');
}

/** Returns the source's name for a role of a followed branch. The project's own role does not exist there. */
export function outsideRoleOf(role: string): string | undefined {
  if (role === DEFAULT_ROLE_NAME) return undefined;
  return role === `source_${DEFAULT_ROLE_NAME}` ? DEFAULT_ROLE_NAME : role;
}

/**
 * Restores one setting, or `all`. What the applying role or its client has set hides the server's value, so the value
 * of the rehearsal replaces it.
 */
function restoreSettings({ role, settings = {} }: ApprovedScript, name: string): string {
  const values = Object.entries(settings).filter(([key]) => name === 'all' || key === name);
  const json = JSON.stringify(Object.fromEntries(values), undefined, 4).replaceAll('$$', String.raw`\u0024\u0024`);
  const reviewed = `  PERFORM set_config(key, value, false) FROM pg_settings, json_each_text(${literal(json)})
  WHERE key = lower(name) AND source ~ 'user|client|session' AND current_setting(name) <> value;\n`;
  const ofRole = `${ROLE_SETTINGS}${name === 'all' ? '' : ` AND name = ${literal(name)}`};\n`;
  return `DO $$ BEGIN\n${reviewed}${outsideRoleOf(role) === undefined ? '' : ofRole}END $$;\n`;
}
