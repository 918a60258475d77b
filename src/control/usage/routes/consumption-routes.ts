/**
 * Neon-compatible consumption routes: the usage history of projects and branches, and the current month's usage in
 * every response that has a project or branch. A history omits the metrics that consumption.ts does not measure.
 */
import type { ConsumptionPeriod, ConsumptionQuery, ConsumptionTimeframe } from '../../../api/v2/consumption.ts';
import { StrataError } from '../../../base/errors.ts';
import type { Consumption } from '../consumption.ts';
import {
  addTo,
  type ConsumptionRow,
  type ConsumptionUnit,
  endOf,
  NOTHING_USED,
  startOf,
  type Usage,
} from '../consumption-store.ts';
import type { Access } from '../../access/access.ts';
import type { Control } from '../../control.ts';
import { decodeCursor, encodeCursor, type Page } from '../../core/pagination.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { USER_ID } from '../../routes/shapes.ts';
import type { ProjectRow } from '../../metadata/metadata.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import { assertOrganization } from '../../routes/answers.ts';

const UNIT_OF = { hourly: 'hour', daily: 'day', monthly: 'month' } as const;
const PROJECTS_MAX = 100;
const BRANCHES_MAX = 1000;

type TimeframeUsage = Omit<ConsumptionTimeframe, 'timeframe_start' | 'timeframe_end'>;

export function registerConsumption(api: ApiScope, consumption: Consumption): void {
  const { serve, control } = api;
  const { projects, context } = control;
  showUsage(api, consumption, context.now);

  /** Returns the requested projects that the caller may see, after measuring their current resource usage. */
  const projectsOf = async (query: ConsumptionQuery, access: Access): Promise<Page<ProjectRow>> => {
    const only = access.projects('usage.read');
    const { project_ids: ids, cursor } = query;
    const limit = limitOf(query, 10, PROJECTS_MAX);
    const page: Page<ProjectRow> =
      ids === undefined
        ? projects.list({ limit, cursor }, {}, only)
        : {
            items: [...new Set(listOf(ids))]
              .filter((id) => projects.has(id) && only?.includes(id) !== false)
              .map((id) => projects.get(id)),
          };
    for (const { id } of page.items) await consumption.measure(id);
    // Save the usage before it is reported, so that a crash never lowers a history that a client has read.
    consumption.noteAwake();
    return page;
  };

  for (const version of ['', '/v2'] as const) {
    serve(`GET /consumption_history${version}/projects`, async ({ query, access }) => {
      const { unit, from, to } = windowOf(query);
      const shown = version === '' ? timeframe : metricsOf(query, control);
      const { items, cursor } = await projectsOf(query, access);
      return {
        projects: items.map((project) => ({
          project_id: project.id,
          periods: periodsOf(project, consumption.history(project.id, unit, from, to), shown),
        })),
        ...(cursor === undefined ? {} : { pagination: { cursor } }),
      };
    });
  }

  serve('GET /consumption_history/v2/branches', async ({ query, access }) => {
    const { unit, from, to } = windowOf(query);
    const shown = metricsOf(query, control);
    const wanted = query.branch_ids === undefined ? undefined : new Set(listOf(query.branch_ids));
    const [afterProject = '', afterBranch = ''] = query.cursor === undefined ? [] : decodeCursor(query.cursor);
    const { items } = await projectsOf({ ...query, project_ids: query.project_ids ?? [] }, access);
    const all = items
      .toSorted((a, b) => (a.id < b.id ? -1 : 1))
      .flatMap((project) =>
        [...Map.groupBy(consumption.history(project.id, unit, from, to), (row) => row.branch_id)].map(([id, rows]) => ({
          project,
          id,
          rows,
        })),
      )
      .filter(({ project, id }) => wanted?.has(id) !== false && isAfter([project.id, id], [afterProject, afterBranch]));
    const page = all.slice(0, limitOf(query, 100, BRANCHES_MAX));
    const last = page.at(-1);
    return {
      branches: page.map(({ project, id, rows }) => ({
        project_id: project.id,
        branch_id: id,
        periods: periodsOf(project, rows, shown),
      })),
      ...(last === undefined ? {} : { pagination: { cursor: encodeCursor([last.project.id, last.id]) } }),
    };
  });
}

/**
 * Adds a hook that fills in this month's usage in every API response that contains a project or a branch. shapes.ts
 * builds those responses with the usage fields set to zero.
 */
function showUsage({ server }: ApiScope, consumption: Consumption, now: () => number): void {
  const fill = (entity: Record<string, unknown>, used: Record<string, unknown>): void => {
    for (const [name, value] of Object.entries(used)) if (name in entity) entity[name] = value;
  };
  server.addHook('preSerialization', (_request, _reply, payload, done) => {
    const answer = (payload ?? {}) as Record<string, unknown>;
    const start = startOf('month', now());
    for (const project of [answer['project'] ?? [], answer['projects'] ?? []].flat() as Record<string, unknown>[]) {
      if (typeof project['id'] !== 'string') continue;
      const used = usageFieldsOf(consumption.thisMonth(project['id']));
      const period = {
        consumption_period_start: formatTimestampMs(start),
        consumption_period_end: formatTimestampMs(endOf('month', start)),
      };
      fill(project, { ...used, ...period, active_time: used.active_time_seconds });
    }
    for (const branch of [answer['branch'], answer['backup']]) {
      const { id, project_id: projectId } = (branch ?? {}) as { id?: string; project_id?: string };
      if (id === undefined || projectId === undefined) continue;
      fill(branch as Record<string, unknown>, usageFieldsOf(consumption.thisMonth(projectId, id)));
    }
    const branches = (answer['branches'] ?? []) as Record<string, unknown>[];
    const projectId = branches[0]?.['project_id'];
    if (typeof projectId === 'string') {
      const used = consumption.branchesThisMonth(
        projectId,
        branches.map((branch) => String(branch['id'])),
      );
      for (const branch of branches) fill(branch, usageFieldsOf(used.get(String(branch['id'])) ?? NOTHING_USED));
    }
    done(null, payload);
  });
}

function usageFieldsOf(used: Usage) {
  const computeSeconds = Math.round(used.compute_ms / 1000);
  return {
    active_time_seconds: Math.round(used.active_ms / 1000),
    compute_time_seconds: computeSeconds,
    cpu_used_sec: computeSeconds,
    written_data_bytes: used.written_bytes,
    data_storage_bytes_hour: Math.round(used.stored_byte_hours),
  };
}

function timeframe(rows: readonly ConsumptionRow[]): TimeframeUsage {
  const used = sumOf(rows);
  const { cpu_used_sec: _same, ...figures } = usageFieldsOf(used);
  return { ...figures, synthetic_storage_size_bytes: used.stored_bytes };
}

/**
 * Returns a function that computes the requested metrics under Neon's names. Neon's `bytes_month` metrics are in
 * byte-hours.
 */
function metricsOf(
  query: ConsumptionQuery,
  { context: { metadata } }: Control,
): (rows: readonly ConsumptionRow[]) => TimeframeUsage {
  assertOrganization(query.org_id);
  const isRoot = (id: string): boolean => metadata.byId('branches', id)?.parent_id === null;
  const stored = (rows: readonly ConsumptionRow[]): number => Math.round(sumOf(rows).stored_byte_hours);
  const known: Readonly<Record<string, (rows: readonly ConsumptionRow[]) => number>> = {
    compute_unit_seconds: (rows) => Math.round(sumOf(rows).compute_ms / 1000),
    root_branch_bytes_month: (rows) => stored(rows.filter((row) => isRoot(row.branch_id))),
    child_branch_bytes_month: (rows) => stored(rows.filter((row) => !isRoot(row.branch_id))),
  };
  const wanted = [...new Set(listOf(query.metrics ?? Object.keys(known)))].filter((name) => Object.hasOwn(known, name));
  return (rows) => ({ metrics: wanted.map((name) => ({ metric_name: name, value: known[name]!(rows) })) });
}

/** Returns a single billing period that starts at the project's creation, because Strata does no billing. */
function periodsOf(
  project: ProjectRow,
  rows: readonly ConsumptionRow[],
  shown: (rows: readonly ConsumptionRow[]) => TimeframeUsage,
): ConsumptionPeriod[] {
  const frames = Map.groupBy(rows, (row) => row.start);
  const consumption = [...frames]
    .toSorted(([a], [b]) => a - b)
    .map(([start, used]) => ({
      timeframe_start: formatTimestampMs(start),
      timeframe_end: formatTimestampMs(endOf(used[0]!.unit, start)),
      ...shown(used),
    }));
  const period = {
    period_id: USER_ID,
    period_plan: 'self-hosted',
    period_start: formatTimestampMs(project.created_at),
  };
  return [{ ...period, consumption }];
}

function sumOf(rows: readonly ConsumptionRow[]): Usage {
  const sum = { ...NOTHING_USED };
  for (const row of rows) addTo(sum, row);
  return sum;
}

function isAfter([a, b]: readonly [string, string], [c, d]: readonly (string | number)[]): boolean {
  return a === c ? b > String(d) : a > String(c);
}

function windowOf(query: ConsumptionQuery): { unit: ConsumptionUnit; from: number; to: number } {
  const [from, to] = [query.from, query.to].map((time) => {
    const timeMs = Date.parse(time);
    if (!Number.isNaN(timeMs)) return timeMs;
    throw new StrataError(
      'bad-request',
      `from and to must be timestamps such as 2026-01-31T00:00:00Z, not ${JSON.stringify(time)}`,
    );
  }) as [number, number];
  return { unit: UNIT_OF[query.granularity], from, to };
}

function limitOf(query: ConsumptionQuery, byDefault: number, max: number): number {
  return Math.min(max, Number(query.limit ?? byDefault));
}

function listOf(given: string | readonly string[]): string[] {
  return [given].flat().flatMap((each) => each.split(',').filter((name) => name !== ''));
}
