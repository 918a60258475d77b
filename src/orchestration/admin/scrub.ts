/**
 * Scrubs a running platform from a separate process of the same user. It first checks layers and objects
 * (pageserver/scrub/scrub.ts). Then it compares a sample of each branch's pages with an independent replay of the
 * branch's WAL, read from the safekeepers and the object store (pageserver/scrub/scrub-replay.ts).
 *
 * Scrub has its own small caches and runs at low priority, to limit its impact. It asks the pageserver only for the
 * retained history range, a lease on it, and pages whose layers are not on this disk.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { constants, setPriority, tmpdir } from 'node:os';
import { join } from 'node:path';
import type { PlatformFile } from '../../api/control.ts';
import { PageserverClient } from '../../api/pageserver.ts';
import { readRebuiltLogs } from '../../api/files/rebuilt-wal.ts';
import type { SafekeeperEndpoint } from '../../api/safekeeper.ts';
import type {
  BranchReplay,
  FileDifference,
  Finding,
  PageDifference,
  ScrubReport,
  ScrubRequest,
} from '../../api/scrub.ts';
import { toStrataError } from '../../base/errors.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import { createLog } from '../../base/log.ts';
import { Issuer } from '../../base/trust/issuer.ts';
import { LsnLease } from '../../compute/pgdata/lsn-lease.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { LayerCorruptError } from '../../pageserver/layers/block.ts';
import { type ScrubOptions, scrubStore } from '../../pageserver/scrub/scrub.ts';
import { FilesReplay } from '../../pageserver/scrub/scrub-files.ts';
import { StoredPages } from '../../pageserver/scrub/scrub-pages.ts';
import { randomFrom, type ReplayedPage, replayPages } from '../../pageserver/scrub/scrub-replay.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { RelationForkKey } from '../../postgres/relation.ts';
import { openTimelineWal } from '../storage/branch-wal.ts';
import { readSecrets } from '../host/platform-directory.ts';
import { restoreWal, scrubWal, type WalScrubOptions } from './scrub-wal.ts';
import { joinReports } from './scrub-reports.ts';

export interface PlatformScrubOptions extends ScrubRequest {
  readonly dataDirectory: string;
  readonly file: PlatformFile;
}

export interface PageserverScrub extends ScrubRequest, Omit<ScrubOptions, keyof ScrubRequest | 'isWanted'> {
  readonly pageserver: PageserverClient;
  readonly safekeepersOf: (timelineId: string) => Promise<readonly SafekeeperEndpoint[]>;
}

export async function scrubPlatform(options: PlatformScrubOptions): Promise<ScrubReport> {
  const { dataDirectory, file, branches } = options;
  lowerPriority();
  const { platformSecret } = readSecrets(dataDirectory);
  const token = await new Issuer({ secret: platformSecret }).token({ scope: 'control' });
  const pageserver = new PageserverClient({ ...file.pageserver, token });
  const scratchDirectory = mkdtempSync(join(tmpdir(), 'strata-scrub-'));
  try {
    const status = await pageserver.objectStoreStatus();
    const store =
      file.objectStore === undefined
        ? undefined
        : await openObjectStore(file.objectStore, { access: file.storeAccess });
    const safekeepers = file.safekeepers.map((address) => ({ address, token }));
    const rebuilt = new Set(readRebuiltLogs(dataDirectory).map(({ timelineId }) => timelineId));
    const wal =
      store === undefined ? {} : await scrubOffloadedWal(options, pageserver, { store, safekeepers, rebuilt });
    const layers = await scrubPageserver({
      ...options,
      pageserver,
      safekeepersOf: async () => safekeepers,
      directory: join(dataDirectory, 'pageserver', 'timelines'),
      ...(store === undefined ? {} : { store }),
      ...(status === undefined ? {} : { generation: { generation: status.generation, since: status.since } }),
      scratchDirectory,
      known: new Set([...branches, ...(await pageserver.listTimelines())].map(({ timelineId }) => timelineId)),
    });
    return joinReports(layers, [layers, wal]);
  } finally {
    rmSync(scratchDirectory, { recursive: true, force: true });
    await pageserver.close();
  }
}

/** The part of a scrub that checks layers and pages. It must run on the pageserver's host. */
export async function scrubPageserver(job: PageserverScrub): Promise<ScrubReport> {
  const { pageserver, seed, onProgress, signal } = job;
  const sampled = job.sample > 0 ? job.branches : [];
  // Flush first, because scrub cannot read in-memory layers.
  for (const { timelineId } of sampled) await flush(pageserver, timelineId);
  const stored = await scrubStore({
    ...job,
    isWanted: filterOf(job),

    onProgress: ({ where, layers, bytes }) =>
      onProgress(`${where === 'local' ? 'layers' : 'objects'}: ${layers} checked, ${formatBytes(bytes)}`),
  });
  const parts: Partial<ScrubReport>[] = [stored];
  if (job.repair) parts.push({ repaired: await repair(pageserver, stored.findings) });
  for (const [number, branch] of sampled.entries()) {
    signal.throwIfAborted();
    const { replay, ...differences } = await compareBranch({ ...job, branch, seed: seed + number });
    parts.push({ replays: [replay], ...differences });
  }
  return joinReports({ seed, objectStore: job.store?.description }, parts);
}

export async function scrubOffloadedWal(
  request: ScrubRequest,
  pageserver: Pick<PageserverClient, 'listTimelines'>,
  storage: Pick<WalScrubOptions, 'store' | 'safekeepers' | 'rebuilt'>,
): Promise<Partial<ScrubReport>> {
  const { onProgress, signal } = request;
  const options: WalScrubOptions = {
    ...storage,
    isWanted: filterOf(request),
    startLsns: await startLsnsOf(pageserver),
    onProgress: (objects, bytes) => onProgress(`WAL: ${formatCount(objects, 'object')} checked, ${formatBytes(bytes)}`),
    signal,
  };
  const { findings, ...wal } = await scrubWal(options);
  return { wal, findings, repaired: request.repair ? await restoreWal(options, findings) : [] };
}

/** Returns the start LSN of each loaded timeline. */
async function startLsnsOf(pageserver: Pick<PageserverClient, 'listTimelines'>): Promise<Map<string, Lsn>> {
  const timelines = await pageserver.listTimelines();
  return new Map(timelines.flatMap((each) => (each.kind === 'loaded' ? [[each.timelineId, each.startLsn]] : [])));
}

function filterOf({ timelineIds }: ScrubRequest): (timelineId: string) => boolean {
  const wanted = new Set(timelineIds);
  return (timelineId) => timelineIds === undefined || wanted.has(timelineId);
}

async function flush(pageserver: PageserverClient, timelineId: string): Promise<void> {
  try {
    // Flush the timeline's ancestors too, because scrub reads their layers. An ancestor may belong to no branch any
    // more, so it would not be flushed otherwise.
    for (let id: string | undefined = timelineId; id !== undefined;) {
      const { memoryBytes, ancestorTimelineId } = await pageserver.timelineStatus(id);
      if (memoryBytes > 0) await pageserver.flush(id);
      id = ancestorTimelineId;
    }
  } catch {
    // If a timeline cannot be flushed, scrub checks only its existing layers.
  }
}

/**
 * Asks the pageserver to repair corrupt local layers, and then to upload the objects that the object store has lost.
 */
async function repair(pageserver: PageserverClient, findings: readonly Finding[]): Promise<Finding[]> {
  return [...(await repairFiles(pageserver, findings)), ...(await restoreObjects(pageserver, findings))];
}

async function restoreObjects(pageserver: PageserverClient, findings: readonly Finding[]): Promise<Finding[]> {
  const lost = findings.filter(({ where }) => where === 'object store');
  const restored: Finding[] = [];
  for (const timelineId of new Set(lost.map((finding) => finding.timelineId))) {
    const own = lost.filter((finding) => finding.timelineId === timelineId);
    try {
      const left = await pageserver.restoreObjects(timelineId, [...new Set(own.map(({ name }) => name))]);
      restored.push(...own.filter((finding) => !left.some(({ name }) => name === finding.name)));
    } catch {
      // Ignore the error, which the pageserver has logged: it could not load the timeline or upload its lost objects.
      // Scrub's findings for this timeline stay unrepaired.
    }
  }
  return restored;
}

async function repairFiles(pageserver: PageserverClient, findings: readonly Finding[]): Promise<Finding[]> {
  const repaired: Finding[] = [];
  const tried = new Map<string, boolean>();
  for (const finding of findings) {
    if (finding.where !== 'local') continue;
    let isRepaired = tried.get(finding.name);
    if (isRepaired === undefined) {
      isRepaired = await pageserver.repairLayer(finding.timelineId, finding.name, finding.offset).then(
        () => true,
        () => false,
      );
      tried.set(finding.name, isRepaired);
    }
    if (isRepaired) repaired.push(finding);
  }
  return repaired;
}

interface ComparisonJob extends PageserverScrub {
  readonly branch: { readonly name: string; readonly timelineId: string };
}

interface Comparison {
  readonly replay: BranchReplay;
  readonly differences: PageDifference[];
  readonly fileDifferences: FileDifference[];
}

async function compareBranch(job: ComparisonJob): Promise<Comparison> {
  const { pageserver, branch, signal } = job;
  const nothing = {
    branch: branch.name,
    timelineId: branch.timelineId,
    records: 0,
    compared: 0,
    fromWalAlone: 0,
    refused: 0,
    files: 0,
  };
  const pages = new StoredPages(job.directory, branch.timelineId);
  let lease: LsnLease | undefined;
  try {
    const index = await pages.load();
    const { oldestLsn } = await pageserver.timelineStatus(branch.timelineId);
    const beginLsn = Math.max(index.startLsn, oldestLsn);
    const endLsn = index.diskConsistentLsn;
    const walBytes = Math.max(0, endLsn - index.startLsn);
    if (endLsn <= beginLsn) {
      return {
        replay: { ...nothing, walBytes, skipped: 'it has no history of its own in layer files' },
        ...NO_DIFFERENCES,
      };
    }
    const asked = await windowStart(job, beginLsn, endLsn);
    lease = await LsnLease.take(pageserver, branch.timelineId, asked, {
      signal,
      log: createLog({ name: 'scrub', level: 'silent' }),
      kind: 'scrub',
    });
    const compared = await compareWindow(job, pages, asked, endLsn);
    return { ...compared, replay: { ...nothing, walBytes, ...compared.replay } };
  } catch (error) {
    signal.throwIfAborted();
    const { message } = toStrataError(error);
    return { replay: { ...nothing, walBytes: 0, skipped: message }, ...NO_DIFFERENCES };
  } finally {
    lease?.release();
    pages.close();
  }
}

const NO_DIFFERENCES: Pick<Comparison, 'differences' | 'fileDifferences'> = { differences: [], fileDifferences: [] };

/**
 * Chooses the LSN from which scrub replays WAL to verify pages. Scrub replays at most `walBytes` of WAL. If all WAL
 * from `beginLsn` to `endLsn` fits in that limit, it starts at `beginLsn`. Otherwise it starts at a random record
 * boundary.
 */
async function windowStart(
  { pageserver, branch, walBytes, seed }: ComparisonJob,
  beginLsn: Lsn,
  endLsn: Lsn,
): Promise<Lsn> {
  const spare = endLsn - walBytes - beginLsn;
  if (spare <= 0) return beginLsn;
  const { lsn } = await pageserver.resolveLsn(
    branch.timelineId,
    beginLsn + Math.floor(randomFrom(seed)() * (spare + 1)),
  );
  return Math.max(lsn, beginLsn);
}

async function compareWindow(
  job: ComparisonJob,
  pages: StoredPages,
  fromLsn: Lsn,
  diskLsn: Lsn,
): Promise<Omit<Comparison, 'replay'> & { readonly replay: Omit<BranchReplay, 'branch' | 'timelineId' | 'walBytes'> }> {
  const { pageserver, branch, sample, seed, walBytes, onProgress, signal } = job;
  const { timelineId } = branch;
  const source = await openTimelineWal(
    { pageserver, safekeepers: await job.safekeepersOf(timelineId) },
    timelineId,
    fromLsn,
  );
  const toLsn = Math.min(diskLsn, fromLsn + walBytes, source.endLsn);
  const read = async (fork: RelationForkKey, blk: number, lsn: Lsn): Promise<Buffer> =>
    (await pages.read(fork, blk, lsn)) ?? (await pageserver.getPages(timelineId, fork, blk, 1, lsn));
  const filesAt = (lsn: Lsn) => pageserver.basebackup(timelineId, lsn, undefined, signal, true);
  const files = new FilesReplay(await filesAt(fromLsn), source.version);
  const replayed = await replayPages({
    source: { ...source, endLsn: toLsn, chunks: upTo(source.chunks, toLsn) },
    sample,
    seed,
    readBase: (fork, blk) => read(fork, blk, fromLsn),
    onRecord: (record) => files.take(record),
    onProgress: (lsn) => {
      signal.throwIfAborted();
      const percent = Math.floor((100 * (lsn - fromLsn)) / Math.max(1, toLsn - fromLsn));
      onProgress(`branch ${branch.name}: replayed ${percent}% of the WAL (${formatBytes(toLsn - fromLsn)})`);
    },
  });
  const differences: PageDifference[] = [];
  for (const page of replayed.pages) {
    signal.throwIfAborted();
    const difference = await differenceOf(page, read);
    if (difference !== undefined) {
      differences.push({
        branch: branch.name,
        timelineId,
        fork: page.fork,
        blk: page.blk,
        lsn: page.lsn,
        ...difference,
      });
    }
  }
  const stored = (await pages.files(files.lsn)) ?? (await filesAt(files.lsn));
  const fileDifferences = files
    .compare(stored)
    .map((each) => ({ ...each, branch: branch.name, timelineId, lsn: files.lsn }));
  return {
    replay: {
      files: files.count,
      fromLsn,
      toLsn: replayed.endLsn,
      records: replayed.records,
      compared: replayed.pages.length,
      fromWalAlone: replayed.pages.filter((page) => page.isFromWalAlone).length,
      refused: replayed.refused.length,
    },
    differences,
    fileDifferences,
  };
}

async function differenceOf(
  { fork, blk, lsn, page }: ReplayedPage,
  read: (fork: RelationForkKey, blk: number, lsn: Lsn) => Promise<Buffer>,
): Promise<Pick<PageDifference, 'offset' | 'reason'> | undefined> {
  let stored: Buffer;
  try {
    stored = await read(fork, blk, lsn);
  } catch (error) {
    const { message } = toStrataError(error);
    return {
      offset: undefined,
      reason: error instanceof LayerCorruptError ? message : `the pageserver cannot reconstruct the page: ${message}`,
    };
  }
  if (stored.equals(page)) return undefined;
  const offset = page.findIndex((byte, i) => byte !== stored[i]);
  const count = page.reduce((sum, byte, i) => sum + (byte === stored[i] ? 0 : 1), 0);
  return {
    offset,
    reason: `${count} bytes differ; the first is ${stored[offset]} in storage and ${page[offset]} after WAL replay`,
  };
}

/**
 * Yields chunks of WAL, and stops after the chunk that reaches `lsn`. That chunk is not cut, so it can extend past
 * `lsn`.
 */
async function* upTo<T extends { readonly lsn: Lsn; readonly bytes: Buffer }>(
  chunks: AsyncIterable<T>,
  lsn: Lsn,
): AsyncGenerator<T> {
  for await (const chunk of chunks) {
    if (chunk.lsn >= lsn) return;
    yield chunk;
    if (chunk.lsn + chunk.bytes.length >= lsn) return;
  }
}

function lowerPriority(): void {
  try {
    setPriority(constants.priority.PRIORITY_LOW);
  } catch {
    // The operating system does not permit lowering this process's scheduling priority, so continue at the current one.
  }
}
