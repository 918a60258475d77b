/** `strata status`: shows the platform's services, their addresses and their resource usage. */
import { connect } from 'node:net';
import type { Command } from 'commander';
import type { ObjectStore } from '../../api/v2/storage.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import type { PlatformFile } from '../../api/control.ts';
import { describeRebuiltLog, readRebuiltLogs } from '../../api/files/rebuilt-wal.ts';
import type { Health } from '../../api/v2/monitoring.ts';
import { FREE_SPACE_ADVICE } from '../../base/disk/disk-monitor.ts';
import { CliError } from '../../base/cli-error.ts';
import { type BackpressureLimits, backpressureLimits } from '../../api/settings/backpressure-limits.ts';
import { describeDelay } from '../../api/settings/upload-delay.ts';
import { lostWalAdvice, type WalLag, type WalLags } from '../../api/wal-status.ts';
import { type PlatformClient, isLocal, type RunningPlatform } from '../client/platform.ts';
import { branchNames, listEndpoints, listProjects, ofAllProjects } from '../client/entities.ts';
import { formatBytes, formatCount, formatDuration, formatFields } from '../../base/format.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import {
  confinementFields,
  describeCaches,
  describeMemory,
  readComputeResources,
  stoppedFields,
} from './compute-resources.ts';
import { copyFields, readCopies } from './copy-text.ts';
import { describeVersions, postgresVersions } from './postgres-versions.ts';
import { followFields, listFollows } from '../client/follow-text.ts';
import { maskedFields, readMasked } from '../masks/masking.ts';

const PAGESERVER = 'pageserver';
const PROBE_TIMEOUT_MS = 1_000;
/**
 * Timeout for requests that reach the pageserver. A hung pageserver still accepts connections, so a TCP probe is not
 * enough.
 */
const PAGESERVER_TIMEOUT_MS = 3_000;
const SHOWN_REBUILT_LOGS = 5;
const SHOWN_LAGS = 10;
const HEALTH_LABELS: Readonly<Record<Health, string>> = {
  starting: 'starting',
  ready: 'ready',
  'disk-full': 'the disk is full',
};

/** Reads how far ingest, upload and offload lag behind each branch's WAL. */
export type WalLagTool = (platform: RunningPlatform) => Promise<WalLags>;

/** Without the `readWalLags` callback, `strata status` omits WAL lag. */
export function statusCommand(context: CliContext, readWalLags?: WalLagTool): Command {
  return platformCommand('status', 'show the state of the platform, its addresses and its services', 'status').action(
    async (options: CommonOptions) => {
      const platform = openPlatform(context, options);
      if (!isLocal(platform)) return showRemoteStatus(context, options, platform.api);
      const { api, dataDirectory, file } = platform;
      const health = await api.health();
      const isStarted = health !== 'starting';
      const projects = isStarted ? await listProjects(api) : [];
      const endpoints = await ofAllProjects(projects, (project) => listEndpoints(api, project));
      const activeCount = endpoints.filter((endpoint) => endpoint.current_state === 'active').length;
      const probed = await probeServices(file);
      const [copies, objectStore, { lags, silent }] = await Promise.all([
        isStarted ? readCopies(api) : undefined,
        isStarted && probed[0]?.up === true ? readObjectStore(api) : undefined,
        (isStarted ? readWalLags?.({ api, dataDirectory, file }) : undefined) ?? { lags: [], silent: [] },
      ]);
      const server = serverCapabilities(file.objectStore);
      const silentNames = silent.map(safekeeperName);
      if (objectStore === 'no answer') silentNames.push(PAGESERVER);
      const services = probed.map((service) => ({ ...service, up: service.up && !silentNames.includes(service.name) }));
      const rebuilt = readRebuiltLogs(dataDirectory).filter(({ source }) => source !== 'backup');
      const names = isStarted ? await branchNames(api) : new Map<string, string>();
      const resources = isStarted ? await readComputeResources(api) : undefined;
      const follows = isStarted ? await listFollows(api) : [];
      const masked = await readMasked(api, projects);
      const limits = backpressureLimits(file.walLimitBytes);
      const status = {
        ready: health === 'ready',
        state: health,
        version: file.version,
        postgres_versions: await postgresVersions(api, file, projects),
        pid: file.pid,
        started_at: new Date(file.startedAtMs).toISOString(),
        data_directory: dataDirectory,
        postgres_address: `${file.host}:${file.pgPort}`,
        api_url: `${api.origin}/api/v2`,
        services,
        ...(typeof objectStore === 'object' ? { object_store: { ...objectStore, ...server } } : {}),
        ...(copies && { durability: copies }),
        project_count: projects.length,
        endpoint_count: endpoints.length,
        active_endpoint_count: activeCount,
        ...(follows.length > 0 && { follows }),
        ...(masked.length > 0 && { masked_branches: masked }),
        ...(resources === undefined ? {} : { compute_memory: resources.memory, compute_caches: resources.caches }),
        ...(resources?.stopped_branches && { stopped_branches: resources.stopped_branches }),
        ...(resources?.confinement && { confinement: resources.confinement }),
        wal_limit_size: limits.keep.hardBytes,
        not_in_pages_limit_size: limits.ingest.hardBytes,
        wal: lags.map((lag) => ({
          timeline_id: lag.timelineId,
          branch: names.get(lag.timelineId) ?? null,
          commit_lsn: formatLsn(lag.commitLsn),
          state: walState(lag, limits),
          not_in_pages_size: lag.notInPagesBytes ?? null,
          not_uploaded_size: lag.notUploadedBytes ?? null,
          not_offloaded_size: lag.notOffloadedBytes,
          kept_size: lag.keptBytes,
          failures: lag.failures,
          damaged: lag.damaged,
          next_step: nextStep(lag, file.safekeepers.length) ?? null,
        })),
        rebuilt_logs: rebuilt.map((each) => ({
          timeline_id: each.timelineId,
          rebuilt_at: new Date(each.atMs).toISOString(),
          kept_lsn: formatLsn(each.keptLsn),
          last_commit_at: each.lastCommitMs === undefined ? null : new Date(each.lastCommitMs).toISOString(),
          lost_lsn: each.lostLsn === undefined ? null : formatLsn(each.lostLsn),
          source: each.source,
          safekeepers: each.safekeepers,
          damage: (each.damage ?? []).map((damage) => ({ ...damage, lsn: formatLsn(damage.lsn) })),
        })),
      };
      show(context, options, status, () =>
        formatFields([
          [
            'state',
            `${HEALTH_LABELS[health]}, up ${formatDuration(context.now() - file.startedAtMs)}, process ${file.pid}`,
          ],
          ...(health === 'disk-full' ? [['', `writes are rejected: ${FREE_SPACE_ADVICE}`] as const] : []),
          ['version', file.version],
          ...(status.postgres_versions.length === 0 ? [] : [['', describeVersions(status.postgres_versions)] as const]),
          ['data', dataDirectory],
          ['Postgres', status.postgres_address],
          ['API', status.api_url],
          ['services', describeServices(services)],
          ...(typeof objectStore === 'object'
            ? [['object store', describeObjectStore(objectStore, server)] as const, ...delayFields(objectStore)]
            : []),
          ...copyFields(copies, context.now()),
          ['projects', String(projects.length)],
          ['endpoints', `${endpoints.length}, ${activeCount} active`],
          ...followFields(follows),
          ...maskedFields(masked, context.now()),
          ...(resources === undefined
            ? []
            : [
                ['memory', describeMemory(resources.memory)] as const,
                ['caches', describeCaches(resources.caches)] as const,
                ...stoppedFields(resources),
                ...confinementFields(resources.confinement),
              ]),
          ...(lags.length === 0
            ? []
            : [['WAL', describeWal(lags)] as const, ['', describeUploads(lags, limits)] as const]),
          ...lags
            .filter((lag) => walState(lag, limits) !== 'ok')
            .slice(0, SHOWN_LAGS)
            .map((lag): [string, string] => [
              '',
              describeLag(lag, names.get(lag.timelineId) ?? lag.timelineId, limits, file.safekeepers.length),
            ]),
          ...rebuilt
            .slice(-SHOWN_REBUILT_LOGS)
            .map((each): [string, string] => [
              'rebuilt',
              `${new Date(each.atMs).toISOString()}: ${describeRebuiltLog(each)}`,
            ]),
        ]),
      );
    },
  );
}

/** Shows the status of a remote platform, limited to what the API reports. */
async function showRemoteStatus(context: CliContext, options: CommonOptions, api: PlatformClient): Promise<void> {
  const [health, { nodes }] = await Promise.all([api.health(), api.request('GET /nodes')]);
  const [projects, store] = health === 'starting' ? [[]] : await Promise.all([listProjects(api), readObjectStore(api)]);
  const endpoints = await ofAllProjects(projects, (project) => listEndpoints(api, project));
  const follows = health === 'starting' ? [] : await listFollows(api);
  const [version, masked, resources, copies] = await Promise.all([
    readVersion(api),
    readMasked(api, projects),
    health === 'starting' ? undefined : readComputeResources(api),
    health === 'starting' ? undefined : readCopies(api),
  ]);
  const status = {
    ready: health === 'ready',
    state: health,
    version,
    api_url: `${api.origin}/api/v2`,
    services: nodes.map(({ name, address, state }) => ({ name, address, up: state === 'up' })),
    ...(typeof store === 'object' ? { object_store: store } : {}),
    ...(copies && { durability: copies }),
    project_count: projects.length,
    endpoint_count: endpoints.length,
    active_endpoint_count: endpoints.filter((endpoint) => endpoint.current_state === 'active').length,
    ...(follows.length > 0 && { follows }),
    ...(masked.length > 0 && { masked_branches: masked }),
    ...(resources?.confinement && { confinement: resources.confinement }),
  };
  const absent = nodes.flatMap(({ name, state }) => (state === 'up' ? [] : `${name} is ${state}`));
  const nodeSummary = [`${nodes.length - absent.length} of ${nodes.length} up`, ...absent].join('; ');
  show(context, options, status, () =>
    formatFields([
      ['state', HEALTH_LABELS[health]],
      ['version', version ?? 'unknown'],
      ['API', status.api_url],
      ...(nodes.length === 0 ? [] : [['nodes', nodeSummary] as const]),
      ['object store', typeof store === 'object' ? describeObjectStore(store, undefined) : 'unknown'],
      ...(typeof store === 'object' ? delayFields(store) : []),
      ...copyFields(copies, context.now()),
      ['projects', String(projects.length)],
      ['endpoints', `${endpoints.length}, ${status.active_endpoint_count} active`],
      ...followFields(follows),
      ...maskedFields(masked, context.now()),
      ...confinementFields(resources?.confinement),
    ]),
  );
}

/** Returns the platform's Strata version, or null while the platform is starting. */
async function readVersion(api: PlatformClient): Promise<string | null> {
  try {
    return (await api.request('GET /version')).version;
  } catch (error) {
    if (error instanceof CliError) return null;
    throw error;
  }
}

type WalState = 'ok' | 'slowed' | 'stopped' | 'not offloaded' | 'refused' | 'damaged';

/**
 * Maps each state of a branch's WAL to the label that `strata status` prints in tables. JSON output has the state's
 * name, not the label.
 */
const WAL_STATE_LABELS: Readonly<Record<WalState, string>> = {
  ok: 'ok',
  slowed: 'throttled',
  stopped: 'blocked',
  'not offloaded': 'not offloaded',
  refused: 'rejected',
  damaged: 'corrupt',
};

/** `slowed` and `stopped` mean that backpressure throttles or blocks commits because storage is lagging. */
function walState(lag: WalLag, { ingest, keep }: BackpressureLimits): WalState {
  const { notInPagesBytes = 0, notUploadedBytes = 0, isOffloadFailing, failures, damaged } = lag;
  if (failures.length > 0) return 'refused';
  if (damaged.length > 0) return 'damaged';
  if (notInPagesBytes >= ingest.hardBytes || notUploadedBytes >= keep.hardBytes) return 'stopped';
  if (notInPagesBytes > ingest.softBytes || notUploadedBytes > keep.softBytes) return 'slowed';
  return isOffloadFailing ? 'not offloaded' : 'ok';
}

function describeWal(lags: readonly WalLag[]): string {
  const sum = (of: (lag: WalLag) => number): string => formatBytes(lags.reduce((total, lag) => total + of(lag), 0));
  const retained = `up to ${sum((lag) => lag.keptBytes)} on each safekeeper`;
  const waiting =
    `${sum((lag) => lag.notInPagesBytes ?? 0)} not yet ingested, ` +
    `${sum((lag) => lag.notOffloadedBytes)} not yet in the object store`;
  return `${formatCount(lags.length, 'branch', 'branches')}: ${retained}, ${waiting}`;
}

function describeUploads(lags: readonly WalLag[], { keep }: BackpressureLimits): string {
  const most = Math.max(...lags.map(({ notUploadedBytes = 0 }) => notUploadedBytes));
  const behind = `${lags.length === 1 ? '' : 'up to '}${formatBytes(most)} of WAL behind`;
  return `page uploads to the object store are ${behind} (limit ${formatBytes(keep.hardBytes)} per branch)`;
}

function describeLag(lag: WalLag, name: string, limits: BackpressureLimits, safekeeperCount: number): string {
  const { notInPagesBytes = 0, notUploadedBytes = 0, keptBytes: retainedBytes, failures, damaged } = lag;
  const state = walState(lag, limits);
  const { ingest, keep } = limits;
  const notInPages = `ingest backlog ${formatBytes(notInPagesBytes)} (limit ${formatBytes(ingest.hardBytes)})`;
  const notUploaded = `page upload backlog ${formatBytes(notUploadedBytes)} (limit ${formatBytes(keep.hardBytes)})`;
  const sizes = `${notInPages}, ${notUploaded}, ${formatBytes(retainedBytes)} retained`;
  const why = [...failures, ...damaged]
    .map(({ safekeeper, reason }) => `; safekeeper ${safekeeper}: ${reason}`)
    .join('');
  const next = nextStep(lag, safekeeperCount);
  return `${name} is ${WAL_STATE_LABELS[state]}: ${sizes}${why}${next === undefined ? '' : `; ${next}`}`;
}

/** Returns advice for the operator if the timeline's WAL is corrupt on any safekeeper. */
function nextStep({ damaged }: WalLag, safekeeperCount: number): string | undefined {
  const ids = damaged.map(({ safekeeper }) => safekeeper);
  return ids.length === 0 ? undefined : lostWalAdvice(ids, safekeeperCount);
}

/** Returns the object store's status, 'no answer' if the request fails, or undefined if the API reports no status. */
async function readObjectStore(api: PlatformClient): Promise<ObjectStore | 'no answer' | undefined> {
  try {
    const { object_store } = await api.request('GET /object_store', { timeoutMs: PAGESERVER_TIMEOUT_MS });
    return object_store ?? undefined;
  } catch (error) {
    if (error instanceof CliError) return 'no answer';
    throw error;
  }
}

/** Capabilities of the S3 server, as detected or configured when the platform started. */
interface ServerCapabilities {
  readonly checksums: string;
  readonly conditional_puts: boolean;
}

function serverCapabilities(url = ''): ServerCapabilities | undefined {
  if (!/^s3:/i.test(url)) return undefined;
  const { searchParams } = new URL(url);
  const conditionalPuts = searchParams.get('conditional-puts') === 'true';
  return { checksums: searchParams.get('checksums') ?? 'md5', conditional_puts: conditionalPuts };
}

function describeObjectStore(store: ObjectStore, server: ServerCapabilities | undefined): string {
  const { location, pending_branches: count, pending_size: size, failure, failing_since: since } = store;
  const pending =
    count === 0
      ? 'all layers are uploaded'
      : `${formatBytes(size)} in ${count} ${count === 1 ? 'branch' : 'branches'} to be uploaded`;
  const trouble = failure === undefined ? '' : `; failing since ${since}: ${failure}`;
  const can =
    server === undefined
      ? ''
      : ` (checksums: ${server.checksums}; conditional puts: ${server.conditional_puts ? 'yes' : 'no'})`;
  return `${location}${can}, ${store.stale ? 'taken over by a newer pageserver' : pending}${trouble}`;
}

function delayFields(store: ObjectStore): [string, string][] {
  const { upload_delay_seconds: delay, upload_interval_seconds: interval } = store;
  return interval === undefined ? [] : [['upload delay', describeDelay(delay, interval)]];
}

export interface ServiceStatus {
  readonly name: string;
  readonly address: string;
  /** True if the service accepts connections and responds to the status requests. */
  readonly up: boolean;
}

function describeServices(services: readonly ServiceStatus[]): string {
  const names = services.map(({ name }) => name).join(', ');
  const down = services.filter(({ up }) => !up).map(({ name }) => name);
  if (down.length === 0) return names;
  const safekeeperCount = services.filter(({ name }) => name !== PAGESERVER).length;
  const downCount = down.filter((name) => name !== PAGESERVER).length;
  const hasQuorum = downCount < safekeeperCount / 2;
  const consequences = [
    ...(hasQuorum ? [] : ['commits and wakes wait for a majority of the safekeepers']),
    ...(down.includes(PAGESERVER) ? ['reads of uncached pages wait for the pageserver'] : []),
  ];
  const effect = consequences.length === 0 ? '' : `: ${consequences.join(', ')}`;
  return `${names}; not responding: ${down.join(', ')}${effect}`;
}

function safekeeperName(id: number): string {
  return `safekeeper ${id}`;
}

export async function probeServices(file: Pick<PlatformFile, 'pageserver' | 'safekeepers'>): Promise<ServiceStatus[]> {
  const services = [
    { name: PAGESERVER, ...file.pageserver },
    ...file.safekeepers.map((address, index) => ({ name: safekeeperName(address.id ?? index + 1), ...address })),
  ];
  return Promise.all(
    services.map(async ({ name, host, port }) => ({
      name,
      address: `${host}:${port}`,
      up: await acceptsConnections(host, port),
    })),
  );
}

function acceptsConnections(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host, port, timeout: PROBE_TIMEOUT_MS });
    const end = (up: boolean): void => {
      socket.destroy();
      resolve(up);
    };
    socket.once('connect', () => end(true));
    socket.once('error', () => end(false));
    socket.once('timeout', () => end(false));
  });
}
