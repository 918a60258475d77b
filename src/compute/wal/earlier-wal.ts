/**
 * Provides WAL from before a compute's start, for logical decoding. Decoding resumes at each slot's position. The
 * safekeepers have that WAL, but the compute's pg_wal begins at its start LSN.
 *
 * The segment in which the compute starts is completed before Postgres starts, because Postgres writes whole WAL pages.
 * An earlier segment is fetched when the shim requests it (shim/wal/decoding.c), so slots that are far behind do not
 * slow down a start.
 *
 * A slot whose WAL no longer exists, as on a platform that was restored from a backup, is invalidated before Postgres
 * starts. Postgres then reports it as lost. So is a slot from before a recovery from the object store: its reader may
 * have received lost commits, and would skip the new ones that reuse their LSNs.
 */
import {
  chownSync,
  closeSync,
  existsSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { chown, rename } from 'node:fs/promises';
import { createServer, type Server, type Socket } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BasebackupFile } from '../../api/basebackup.ts';
import { readWal, type SafekeeperAddress, SafekeeperClient, type TimelineIdentity } from '../../api/safekeeper.ts';
import { addressesOf, type SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { timeLimitSignal, within } from '../../base/time-limit.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { decodeControlFile } from '../../postgres/control-file.ts';
import {
  formatLsn,
  type Lsn,
  pageStart,
  parseWalFileName,
  segmentStart,
  WAL_SEGMENT_SIZE,
} from '../../postgres/lsn.ts';
import { invalidatedSlot, restartLsnOf } from '../../postgres/wal/replication-slot.ts';
import { toPgVersion } from '../../postgres/version.ts';
import { type SparseSegment, walSegmentWithTail, writeSparseSegments } from '../../postgres/wal/writer.ts';
import { controlFileOf } from '../pgdata/data-directory.ts';
import type { UnixUser } from '../process/installation.ts';
import { listenFor } from '../process/user-socket.ts';

export interface EarlierWalOptions {
  readonly timeline: TimelineIdentity;
  readonly recoveredLsn?: Lsn | undefined;
  readonly instanceDir: string;
  /** The socket's path. It must be short enough for a Unix socket, and in a directory that belongs to `user`. */
  readonly socketPath: string;
  readonly user: UnixUser | undefined;
  readonly safekeepers: SafekeeperDirectory;
  readonly token: Token;
  readonly log: Logger;
}

const READ_TIMEOUT_MS = 60_000;
/**
 * The timeout for finding the oldest available WAL. It is short, so that a slow object store does not delay a wake for
 * long.
 */
const OLDEST_WAL_TIMEOUT_MS = 5_000;
const LOOK_AGAIN_MS = 20;
const SEGMENT_NAME_LENGTH = 24;

export class EarlierWal {
  readonly #options: EarlierWalOptions;
  readonly #server: Server;
  readonly #closing = new AbortController();
  /** WAL segment downloads in progress, by segment name. Readers of the same segment share one download. */
  readonly #bringing = new Map<string, Promise<boolean>>();

  private constructor(options: EarlierWalOptions) {
    this.#options = options;
    this.#server = createServer((socket) => void this.#serve(socket));
  }

  /**
   * Starts serving WAL from before the compute's start to logical decoding. Call before Postgres starts. `endLsn` is
   * the end of the branch's WAL.
   */
  static async open(options: EarlierWalOptions, endLsn: Lsn, signal: AbortSignal): Promise<EarlierWal> {
    const { socketPath, user } = options;
    const earlier = new EarlierWal(options);
    const restarts = await earlier.#checkSlots(endLsn, signal);
    if (restarts.length > 0) await earlier.#fillUp(Math.min(...restarts), endLsn, signal);
    await listenFor(user, earlier.#server, socketPath);
    return earlier;
  }

  close(): void {
    this.#closing.abort();
    this.#server.close();
  }

  /**
   * Invalidates the replication slots that need WAL which no longer exists. Returns the restart LSNs of the slots that
   * are still valid.
   */
  async #checkSlots(endLsn: Lsn, signal: AbortSignal): Promise<Lsn[]> {
    const { instanceDir, timeline, recoveredLsn = 0, log } = this.#options;
    const dataDir = join(instanceDir, 'data');
    const slots = slotsOf(dataDir)
      .map((slot) => ({ ...slot, lsn: restartLsnOf(slot.bytes) ?? 0 }))
      .filter(({ lsn }) => lsn > 0);
    if (slots.length === 0) return [];
    const { localStartLsn } = await this.#findSafekeeper(endLsn, withReadTimeout(signal));
    const keptLsn = slots.every(({ lsn }) => lsn >= localStartLsn) ? localStartLsn : await this.#oldestWalLsn();
    const oldestLsn = Math.max(keptLsn, recoveredLsn);
    for (const { path, bytes, lsn } of slots) {
      if (lsn >= oldestLsn) continue;
      writeFileSync(join(dataDir, path), invalidatedSlot(bytes, timeline.pgVersion));
      log.warn(
        { slot: path.split('/')[1], restartLsn: formatLsn(lsn), oldestLsn: formatLsn(oldestLsn) },
        'invalidated a replication slot because its WAL no longer exists',
      );
    }
    return slots.map(({ lsn }) => lsn).filter((lsn) => lsn >= oldestLsn);
  }

  /**
   * Returns the oldest LSN that any safekeeper can serve. Invalidating a slot is permanent, so this returns 0 unless
   * every safekeeper responds.
   */
  async #oldestWalLsn(): Promise<Lsn> {
    const { safekeepers, token, timeline } = this.#options;
    const asked = addressesOf(safekeepers.current).map((address) => {
      const client = new SafekeeperClient({ address, token });
      return within(OLDEST_WAL_TIMEOUT_MS, client.oldestWalLsn(timeline.tenantId, timeline.timelineId)).finally(() =>
        client.close(),
      );
    });
    return Promise.all(asked).then(
      (lsns) => Math.min(...lsns),
      () => 0,
    );
  }

  /**
   * Fills in the older WAL that logical decoding needs in the compute's first pg_wal segment, the one that contains the
   * last checkpoint. Fetches the WAL from the page of `neededLsn`, or from the segment's start if that is later, up to
   * `endLsn`.
   */
  async #fillUp(neededLsn: Lsn, endLsn: Lsn, signal: AbortSignal): Promise<void> {
    const { instanceDir, timeline, user } = this.#options;
    const { checkPoint } = decodeControlFile(readFileSync(controlFileOf(instanceDir)));
    const fromLsn = Math.max(
      timeline.startLsn,
      segmentStart(checkPoint),
      Math.min(pageStart(neededLsn), pageStart(endLsn)),
    );
    if (fromLsn >= endLsn) return;
    const segments = this.#segmentsOf(fromLsn, await this.#read(fromLsn, endLsn, signal));
    for (const segment of segments) writeInto(join(instanceDir, 'data', 'pg_wal', segment.name), segment, user);
  }

  async #serve(socket: Socket): Promise<void> {
    socket.on('error', () => socket.destroy());
    let name = '';
    for await (const chunk of socket.iterator({ destroyOnReturn: false }) as AsyncIterable<Buffer>) {
      name += chunk.toString('latin1');
      if (name.length >= SEGMENT_NAME_LENGTH) break;
    }
    const isThere = await this.#bring(name);
    socket.end(Buffer.from([isThere ? 1 : 0]));
  }

  #bring(name: string): Promise<boolean> {
    let bringing = this.#bringing.get(name);
    if (bringing === undefined) {
      bringing = this.#fetchSegment(name).catch((error: unknown) => {
        this.#options.log.warn({ segment: name, err: error }, 'could not read WAL for logical decoding');
        return false;
      });
      this.#bringing.set(name, bringing);
      void bringing.finally(() => this.#bringing.delete(name));
    }
    return bringing;
  }

  async #fetchSegment(name: string): Promise<boolean> {
    const { instanceDir, timeline, user } = this.#options;
    const start = parseWalFileName(name)?.startLsn;
    const directory = join(instanceDir, 'data', 'pg_wal');
    const path = join(directory, name);
    if (start === undefined || start + WAL_SEGMENT_SIZE <= timeline.startLsn) return false;
    if (existsSync(path)) return true;
    const fromLsn = Math.max(start, timeline.startLsn);
    const bytes = await this.#read(fromLsn, start + WAL_SEGMENT_SIZE, this.#closing.signal);
    const [segment] = this.#segmentsOf(fromLsn, bytes);
    const partial = `${name}.part`;
    await writeSparseSegments(directory, [{ ...segment!, name: partial }]);
    if (user !== undefined) await chown(join(directory, partial), user.uid, user.gid);
    await rename(join(directory, partial), path);
    return true;
  }

  #segmentsOf(lsn: Lsn, bytes: Buffer): SparseSegment[] {
    const { pgVersion, systemId } = this.#options.timeline;
    return walSegmentWithTail(lsn, bytes, toPgVersion(pgVersion), BigInt(systemId));
  }

  async #read(fromLsn: Lsn, endLsn: Lsn, signal: AbortSignal): Promise<Buffer> {
    const { token, timeline } = this.#options;
    const { tenantId, timelineId } = timeline;
    const ends = withReadTimeout(signal);
    const { address } = await this.#findSafekeeper(endLsn, ends);
    const enough = new AbortController();
    const chunks: Buffer[] = [];
    const options = { address, token, tenantId, timelineId, fromLsn, signal: AbortSignal.any([ends, enough.signal]) };
    for await (const { lsn, bytes } of readWal(options)) {
      chunks.push(Buffer.from(bytes.subarray(0, endLsn - lsn)));
      if (lsn + bytes.length >= endLsn) break;
    }
    enough.abort();
    ends.throwIfAborted();
    return Buffer.concat(chunks);
  }

  /** Waits until some safekeeper reports a commit LSN of at least `endLsn`, and returns that safekeeper. */
  async #findSafekeeper(endLsn: Lsn, signal: AbortSignal): Promise<{ address: SafekeeperAddress; localStartLsn: Lsn }> {
    const { safekeepers, token, timeline } = this.#options;
    for (;;) {
      const asked = addressesOf(safekeepers.current).map(async (address) => {
        const client = new SafekeeperClient({ address, token });
        try {
          const { commitLsn, localStartLsn } = await client.status(timeline.tenantId, timeline.timelineId);
          if (commitLsn < endLsn)
            throw new StrataError('unavailable', `the safekeeper has WAL only up to ${formatLsn(commitLsn)}`);
          return { address, localStartLsn };
        } finally {
          client.close();
        }
      });
      const found = await Promise.any(asked).catch(() => undefined);
      signal.throwIfAborted();
      if (found !== undefined) return found;
      await sleep(LOOK_AGAIN_MS);
    }
  }
}

/**
 * Removes the WAL segments before the checkpoint from a kept cache. The safekeepers have that WAL, so local copies that
 * replication slots retain would only waste space. The last of these segments is also incomplete: it lacks the records
 * that Strata appended after Postgres exited (shutdown-state.ts).
 */
export function removeEarlierWal(instanceDir: string): void {
  const { checkPoint } = decodeControlFile(readFileSync(controlFileOf(instanceDir)));
  const directory = join(instanceDir, 'data', 'pg_wal');
  for (const name of readdirSync(directory)) {
    const start = parseWalFileName(name)?.startLsn;
    if (start !== undefined && start < segmentStart(checkPoint)) rmSync(join(directory, name));
  }
}

/** Returns the state files of the logical replication slots, as Postgres last wrote them. */
export function slotsOf(dataDir: string): BasebackupFile[] {
  return readdirSync(join(dataDir, 'pg_replslot'))
    .map((name) => `pg_replslot/${name}/state`)
    .filter((path) => existsSync(join(dataDir, path)))
    .map((path) => ({ path, bytes: readFileSync(join(dataDir, path)) }))
    .filter(({ bytes }) => restartLsnOf(bytes) !== undefined);
}

function withReadTimeout(signal: AbortSignal): AbortSignal {
  return AbortSignal.any([
    signal,
    timeLimitSignal({
      step: 'reading earlier WAL from the safekeepers',
      limitMs: READ_TIMEOUT_MS,
      outcome: 'it was cancelled; run "strata doctor"',
    }),
  ]);
}

/** Writes the given ranges into a segment file, and preserves the rest of the file. */
function writeInto(path: string, { writes }: SparseSegment, user: UnixUser | undefined): void {
  const isNew = !existsSync(path);
  const file = openSync(path, isNew ? 'w' : 'r+', 0o600);
  try {
    for (const { offset, bytes } of writes) writeSync(file, bytes, 0, bytes.length, offset);
  } finally {
    closeSync(file);
  }
  if (isNew && user !== undefined) chownSync(path, user.uid, user.gid);
}
