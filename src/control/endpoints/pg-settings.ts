/**
 * Validates and combines the `pg_settings` of API requests. An endpoint's own `settings` override the project's
 * `default_endpoint_settings`.
 */
import { BYTES_PER_CU } from '../../api/settings/compute-sizes.ts';
import { ENDPOINT_SETTINGS, type PgSettings, SETTING_LIMITS } from '../../api/settings/endpoint-settings.ts';
import { isLibrarySetting } from '../../api/settings/library-settings.ts';
import { JOBS_DATABASE, WAKE_FOR_JOBS } from '../../api/settings/preload-libraries.ts';
import { READ_ONLY_SETTINGS } from '../../api/settings/read-only-settings.ts';
import {
  BASE_BUFFERS_BYTES,
  BUFFERS_BYTES_MIN,
  BUFFERS_SHARE_MAX,
  parseBuffers,
} from '../../api/settings/shared-buffers.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import type { ControlContext } from '../core/context.ts';
import type { Postgres } from '../metadata/branch-versions.ts';
import type { EndpointRow, ProjectRow } from '../metadata/metadata.ts';
import { type SizeLimits, sizeLimits, type SizeOptions } from './compute-size.ts';

/**
 * Returns `settings` with its `pg_settings` validated and normalized. Throws `bad-request` with the parameter's name
 * and, if there is one, another way to set it.
 */
async function checkPgSettings<T extends object>(
  context: ControlContext,
  postgres: Postgres,
  settings: T | undefined,
  size?: SizeLimits,
  stored: PgSettings = {},
): Promise<T | undefined> {
  const asked = (settings as { readonly pg_settings?: unknown } | undefined)?.pg_settings ?? undefined;
  if (settings === undefined || asked === undefined) return settings;
  if (typeof asked !== 'object' || Array.isArray(asked)) {
    throw new StrataError(
      'bad-request',
      `pg_settings must be an object such as {"work_mem": "64MB"}, not ${JSON.stringify(asked)}`,
    );
  }
  const checked = Object.fromEntries(
    Object.entries(asked as object).map(([name, value]) => [name, textOf(name, value)]),
  );
  const { shared_buffers: buffers } = checked;
  // Clients send unchanged settings again, and a stored value may no longer fit a smaller size.
  if (buffers !== undefined && buffers !== stored['shared_buffers'])
    await checkBuffers(context, buffers, size?.autoscaling_limit_min_cu);
  await context.computeAdmin.checkSettings(postgres.pg_version, checked, postgres.pg_build);
  return { ...settings, pg_settings: checked };
}

/** `leastCu` is the endpoint's minimum size. The agent lowers a value that no longer fits when a compute starts. */
async function checkBuffers({ computes }: ControlContext, text: string, leastCu: number | undefined): Promise<void> {
  const bytes = parseBuffers(text);
  if (bytes === undefined || bytes < BUFFERS_BYTES_MIN) {
    const form = `a size of at least ${formatBytes(BUFFERS_BYTES_MIN)}, with a unit as in 512MB or 4GB`;
    throw new StrataError('bad-request', `shared_buffers must be ${form}, not ${text}`);
  }
  const assertFits = (memoryBytes: number, what: string, advice: string): void => {
    const bytesMax = Math.max(BASE_BUFFERS_BYTES, memoryBytes * BUFFERS_SHARE_MAX);
    if (bytes <= bytesMax) return;
    const problem = `shared_buffers can be at most ${Math.floor(bytesMax / 2 ** 20)}MB, half of ${what}, not ${text}`;
    throw new StrataError('bad-request', `${problem}: choose a lower value, or ${advice}`);
  };
  if (leastCu !== undefined)
    assertFits(leastCu * BYTES_PER_CU, `the minimum size of ${leastCu} CU`, 'raise the size with --cu');
  const memory = await computes.memory();
  const limits = (memory.hosts ?? [memory]).map(({ limitBytes }) => limitBytes);
  // The limit of a pod changes with its endpoint's size.
  if (memory.isElastic !== true && limits.length > 0)
    assertFits(Math.max(...limits), "the host's memory for computes", 'use a host with more memory');
}

function textOf(name: string, value: unknown): string {
  if (!isSetting(name) && name.startsWith('cron.')) {
    const names = [...ENDPOINT_SETTINGS].filter((each) => each.startsWith('cron.')).join(', ');
    throw new StrataError(
      'bad-request',
      `${name} cannot be set for an endpoint. The platform manages the parameters of pg_cron, except ${names}`,
    );
  }
  if (!isSetting(name)) {
    throw new StrataError(
      'bad-request',
      `${name} cannot be set for an endpoint. Set session parameters for a database ` +
        `(ALTER DATABASE … SET ${name} = …) or a role (ALTER ROLE … SET ${name} = …); ` +
        'the platform manages all other parameters',
    );
  }
  const text =
    typeof value === 'string' || typeof value === 'number' || typeof value === 'boolean' ? String(value) : '';
  // eslint-disable-next-line no-control-regex
  if (text === '' || /[\\\u0000-\u001f]/.test(text)) {
    throw new StrataError(
      'bad-request',
      `invalid value ${JSON.stringify(value)} for ${name}: use a string such as "64MB"`,
    );
  }
  const [takes, words] = READ_ONLY_SETTINGS.get(name) ?? [];
  if (takes?.(text) === false) throw new StrataError('bad-request', `${name} must be ${words}, not ${text}`);
  if (name === WAKE_FOR_JOBS && text !== 'on' && text !== 'off')
    throw new StrataError('bad-request', `${name} must be on or off, not ${text}`);
  const [least, most] = SETTING_LIMITS[name] ?? [-Infinity, Infinity];
  if (SETTING_LIMITS[name] !== undefined && !(Number(text) >= least && Number(text) <= most)) {
    throw new StrataError('bad-request', `${name} must be between ${least} and ${most}, not ${text}`);
  }
  return text;
}

/** Validates and normalizes the `pg_settings` in an endpoint's options. `known` is the endpoint, if it exists. */
export async function withPgSettings<T extends SizeOptions & { readonly settings?: object }>(
  context: ControlContext,
  postgres: Postgres,
  options: T,
  known?: EndpointRow,
): Promise<T> {
  const size = sizeLimits(options, known?.size_cu === null ? {} : known);
  const settings = await checkPgSettings(context, postgres, options.settings, size, known && ownSettingsOf(known));
  return settings === undefined ? options : { ...options, settings };
}

/** Validates and normalizes the `pg_settings` in a project's default endpoint settings. */
export async function withDefaultPgSettings<T extends { readonly default_endpoint_settings?: object }>(
  context: ControlContext,
  postgres: Postgres,
  options: T,
): Promise<T> {
  const settings = await checkPgSettings(context, postgres, options.default_endpoint_settings);
  return settings === undefined ? options : { ...options, default_endpoint_settings: settings };
}

/** Returns the endpoint's effective Postgres settings. */
export function pgSettingsOf(project: ProjectRow, endpoint: EndpointRow): PgSettings {
  const settings = { ...ownSettingsOf({ settings: project.default_endpoint_settings }), ...ownSettingsOf(endpoint) };
  return Object.fromEntries(Object.entries(settings).filter(([name]) => isSetting(name)));
}

/** Returns the endpoint's Postgres settings, without the project's defaults. */
export function ownSettingsOf({ settings }: Pick<EndpointRow, 'settings'>): PgSettings {
  return (JSON.parse(settings) as { readonly pg_settings?: PgSettings | null }).pg_settings ?? {};
}

export function runsJobs(endpoint: Pick<EndpointRow, 'settings'>): boolean {
  return ownSettingsOf(endpoint)[JOBS_DATABASE] !== undefined;
}

/** Returns the column for an endpoint whose jobs may change, or have not been read yet. */
export function unknownNextJob(endpoint: Pick<EndpointRow, 'settings'>): Pick<EndpointRow, 'next_job_at'> {
  return { next_job_at: runsJobs(endpoint) ? 0 : null };
}

function isSetting(name: string): boolean {
  return (
    ENDPOINT_SETTINGS.has(name) || READ_ONLY_SETTINGS.has(name) || isLibrarySetting(name) || name === WAKE_FOR_JOBS
  );
}

/**
 * Settings that must be at least as high on a read replica as on its primary. Otherwise the replica stops replaying
 * WAL.
 */
const STANDBY_MINIMUM_SETTINGS = ['max_connections', 'max_locks_per_transaction', 'max_worker_processes'];

/**
 * Returns a read replica's settings, with the `STANDBY_MINIMUM_SETTINGS` settings raised to at least those of the
 * primary (`writer`).
 */
export function withStandbyMinimums(settings: PgSettings, writer: PgSettings): PgSettings {
  const room = STANDBY_MINIMUM_SETTINGS.filter((name) => Number(writer[name] ?? 0) > Number(settings[name] ?? 0));
  return { ...settings, ...Object.fromEntries(room.map((name) => [name, writer[name]!])) };
}
