/**
 * Treats a compute's own WAL as a durable copy of its timeline's WAL. If the only safekeeper shares the compute's disk,
 * a second copy adds no safety. A commit then returns when Postgres has flushed its WAL, as in stock Postgres, and the
 * safekeeper reads the WAL from `pg_wal` in batches (own-wal-push.ts). Until then, that WAL exists only there.
 *
 * That WAL must reach the safekeeper before a new proposer leads the timeline or its end LSN is reported. A mark,
 * `<data directory>/own-wal/<timeline>`, names the instance whose WAL may be ahead of the safekeeper. The mark exists
 * from before the instance's first client until all its WAL has been sent. That happens after Postgres exits or, after
 * a crash of the whole platform, at the next start.
 *
 * If a marked instance is missing, its commits cannot be recovered. The branch then does not start until an operator
 * removes the mark. If another leader has written to the timeline since, the instance's remaining WAL is discarded.
 */
import { existsSync, mkdirSync, readdirSync, readFileSync, readlinkSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { basename, dirname, join, relative, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { PageserverClient } from '../../api/pageserver.ts';
import type { SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import { replaceFile, syncDirectory } from '../../base/disk/durable-file.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { hasChanged, withTimeLimit } from '../../base/time-limit.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { nextStep } from '../../consensus/own-copy.ts';
import { formatLsn, type Lsn, walFileName } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { electProposer, type Proposer } from '../../proposer/proposer.ts';
import type { TimelineCredentials } from '../timeline-credentials.ts';

export interface OwnWalOptions {
  /**
   * The directory of the marker files, each of which names a compute directory that may have unsent WAL. It is created
   * if it is missing.
   */
  readonly directory: string;
  /**
   * Whether the computes' directories survive a reboot. If not, a compute's local WAL flush is never enough for a
   * commit.
   */
  readonly isLasting: boolean;
  readonly safekeepers: SafekeeperDirectory;
  readonly pageserver: { withToken(token: Token): Pick<PageserverClient, 'timelineIdentity'> };
  readonly tokens: TimelineCredentials;
  readonly log: Logger;
}

/** The contents of a marker file, which names a compute directory whose WAL may be ahead of the safekeeper's. */
interface Mark {
  readonly instanceDir: string;
  readonly pgVersion: PgVersion;
  /** The term in which the compute's proposer leads the timeline. */
  readonly term: number;
}

const TIMELINE_ID = /^[0-9a-f]{32}$/;
const BRING_STALL_MS = 60_000;
/**
 * How long a stopping compute waits for the safekeeper to accept its final WAL. After that, the next start sends the
 * rest.
 */
const LAST_BRING_TIMEOUT_MS = 5_000;
const DEATH_CHECK_MS = 10;
/** The maximum number of branches whose stopped computes' unsent WAL is sent to the safekeeper concurrently. */
const BRINGING_MAX = 8;

export class OwnWal {
  readonly #options: OwnWalOptions;
  /** Transfers of stopped computes' unsent WAL that are in progress, by timeline ID. */
  readonly #bringing = new Map<string, Promise<void>>();
  readonly #closing = new AbortController();

  constructor(options: OwnWalOptions) {
    this.#options = options;
    mkdirSync(options.directory, { recursive: true, mode: 0o700 });
  }

  /**
   * Aborts the transfers of stopped computes' unsent WAL that are still waiting for a safekeeper. The platform's next
   * start repeats them.
   */
  async close(): Promise<void> {
    this.#closing.abort(new StrataError('unavailable', 'the platform is stopping'));
    await Promise.allSettled(this.#bringing.values());
  }

  /**
   * Whether a compute that starts now can acknowledge a commit as soon as it has flushed its own WAL, without waiting
   * for the safekeeper.
   */
  get isEnough(): boolean {
    const { safekeepers, isLasting } = this.#options;
    const { members, newMembers } = safekeepers.current.configuration;
    return isLasting && members.length === 1 && newMembers === undefined;
  }

  /**
   * Fsyncs the WAL in a starting compute's directory. Call before starting Postgres, which flushes any later WAL
   * itself.
   */
  async prepare(instanceDir: string): Promise<void> {
    const computesDir = dirname(dirname(instanceDir));
    const wal = join(instanceDir, 'data', 'pg_wal');
    const paths = readdirSync(wal).map((name) => join(wal, name));
    for (let path = wal; path !== dirname(computesDir); path = dirname(path)) paths.push(path);
    await Promise.all(paths.map((path) => syncDirectory(path)));
  }

  /**
   * Writes the marker file that says that this compute's directory may have unsent WAL. The WAL already in that
   * directory must have been fsynced. The compute may then acknowledge commits that only its own disk has.
   */
  begin(timelineId: string, mark: Mark): Promise<void> {
    return this.#write(timelineId, mark);
  }

  /**
   * Removes the marker file for a compute's unsent WAL without sending that WAL. Call if its Postgres did not start, or
   * its branch is permanently deleted.
   */
  async abandon(timelineId: string): Promise<void> {
    if (this.#read(timelineId) !== undefined) await this.#end(timelineId);
  }

  #write(timelineId: string, mark: Mark): Promise<void> {
    const instanceDir = relative(this.#dataDirectory, mark.instanceDir);
    return replaceFile(this.#pathOf(timelineId), Buffer.from(JSON.stringify({ ...mark, instanceDir })));
  }

  async #end(timelineId: string): Promise<void> {
    await rm(this.#pathOf(timelineId), { force: true });
    await syncDirectory(this.#options.directory);
  }

  /**
   * Sends the unsent WAL of a compute whose Postgres has exited, through the proposer that leads its timeline. If this
   * rejects, the WAL stays recorded as unsent, and the next use of the branch retries.
   */
  async flushFinalWalThrough(
    proposer: Proposer,
    timelineId: string,
    signal = AbortSignal.timeout(LAST_BRING_TIMEOUT_MS),
  ): Promise<void> {
    const mark = this.#read(timelineId);
    if (mark === undefined) return;
    const { log } = this.#options;
    await killServer(join(mark.instanceDir, 'data'));
    const step = nextStep(mark.term, proposer);
    if (step === 'leave') throw new StrataError('conflict', `another proposer leads timeline ${timelineId}`);
    if (step === 'forget') {
      log.warn(
        { timelineId, term: mark.term },
        "discarding this compute's remaining WAL: another compute has since been the primary of the branch",
      );
    } else {
      if (step === 'claim') await this.#write(timelineId, { ...mark, term: proposer.term });
      const endLsn = await appendLocalWal(proposer, mark.instanceDir, signal);
      log.info({ timelineId, endLsn: formatLsn(endLsn) }, "the compute's final WAL has reached the safekeepers");
    }
    await this.#end(timelineId);
  }

  /**
   * Resolves when the safekeeper has every acknowledged commit of a branch that has no primary. Throws `conflict` if
   * the compute directory that holds the unsent WAL is missing.
   */
  flushFinalWal(timelineId: string): Promise<void> {
    const mark = this.#read(timelineId);
    if (mark === undefined) return Promise.resolve();
    let bringing = this.#bringing.get(timelineId);
    if (bringing === undefined) {
      bringing = this.#options.tokens
        .during(timelineId, ({ write }) => this.#bring(timelineId, mark, write))
        .finally(() => this.#bringing.delete(timelineId));
      this.#bringing.set(timelineId, bringing);
    }
    return bringing;
  }

  /** Sends to the safekeeper the unsent WAL of every compute below a directory that is about to be removed. */
  async flushFinalWalIn(directory: string): Promise<void> {
    for (const timelineId of this.#timelines()) {
      if (this.#isIn(timelineId, directory)) await this.flushFinalWal(timelineId);
    }
  }

  /** Returns whether any compute whose files are under `directory` may have commits that no safekeeper has. */
  isAheadIn(directory: string): boolean {
    return this.#timelines().some((timelineId) => this.#isIn(timelineId, directory));
  }

  /**
   * Deletes the cached relation pages of the stopped computes under `directory` that have unsent WAL. This frees disk
   * space for the safekeeper to store that WAL. The pages would not be reused by any later start.
   */
  async removePagesIn(directory: string): Promise<void> {
    const marks = this.#timelines().flatMap((id) => (this.#isIn(id, directory) ? [this.#read(id)!] : []));
    for (const { instanceDir } of marks) {
      await killServer(join(instanceDir, 'data'));
      await rm(join(instanceDir, 'data', 'base'), { recursive: true, force: true });
    }
  }

  #isIn(timelineId: string, directory: string): boolean {
    return this.#read(timelineId)?.instanceDir.startsWith(`${directory}/`) === true;
  }

  /**
   * After a crash, sends to the safekeeper the WAL that only the computes' directories have. Failures are only logged.
   */
  async flushAllFinalWal(): Promise<void> {
    const waiting = this.#timelines().values();
    const bringSome = async (): Promise<void> => {
      for (const timelineId of waiting) {
        await this.flushFinalWal(timelineId).catch((error: unknown) => {
          this.#options.log.warn(
            { timelineId, err: error },
            "the compute's final WAL has not reached the safekeepers yet",
          );
        });
      }
    };
    await Promise.all(Array.from({ length: BRINGING_MAX }, bringSome));
  }

  async #bring(timelineId: string, mark: Mark, token: Token): Promise<void> {
    const { safekeepers, pageserver, log } = this.#options;
    const identity = await pageserver
      .withToken(token)
      .timelineIdentity(timelineId)
      .catch((error: unknown) => {
        if (toStrataError(error).code !== 'not-found') throw error;
      });
    // If the pageserver does not know the timeline, its branch has been deleted, so just remove the marker file.
    if (identity === undefined) return this.#end(timelineId);
    if (!existsSync(join(mark.instanceDir, 'data', 'pg_wal'))) {
      throw new StrataError(
        'conflict',
        `the latest commits of this branch are only in ${mark.instanceDir}, which is missing: ` +
          `restore that directory, or remove ${this.#pathOf(timelineId)} to continue without them`,
      );
    }
    let proposer: Proposer | undefined;
    const limit = {
      step: `sending the last WAL of timeline ${timelineId} to the safekeepers`,
      limitMs: BRING_STALL_MS,
      outcome: 'the WAL is kept, and the next use of the branch tries again; run "strata doctor"',
      isProgressing: hasChanged(() => proposer?.commitLsn),
    };
    await withTimeLimit(limit, async (expiry) => {
      const signal = AbortSignal.any([this.#closing.signal, expiry]);
      const election = { safekeepers, token, timeline: identity, mayCreate: !identity.hasWal, signal, log };
      const elected = (proposer = await electProposer(election));
      await this.flushFinalWalThrough(elected, timelineId, signal).finally(() => elected.close());
    });
  }

  #timelines(): readonly string[] {
    return readdirSync(this.#options.directory).filter((name) => TIMELINE_ID.test(name));
  }

  #read(timelineId: string): Mark | undefined {
    const path = this.#pathOf(timelineId);
    if (!existsSync(path)) return undefined;
    const mark = JSON.parse(readFileSync(path, 'utf8')) as Mark;
    return { ...mark, instanceDir: resolve(this.#dataDirectory, mark.instanceDir) };
  }

  /**
   * The platform's data directory, which also contains the computes' directories. It may be moved between two starts.
   */
  get #dataDirectory(): string {
    return dirname(this.#options.directory);
  }

  #pathOf(timelineId: string): string {
    return join(this.#options.directory, timelineId);
  }
}

/**
 * Sends the WAL in a compute's directory that the safekeeper lacks, up to the last complete record. Returns that
 * record's end LSN.
 */
export async function appendLocalWal(proposer: Proposer, instanceDir: string, signal: AbortSignal): Promise<Lsn> {
  const directory = join(instanceDir, 'data', 'pg_wal');
  // Check that `pg_wal` still has the segment in which the safekeeper's WAL ends, which Postgres should have retained.
  // If that WAL ends at a segment boundary, accept the segment before the boundary, because the next may not exist yet.
  const isThere = [proposer.commitLsn, proposer.commitLsn - 1].some((lsn) =>
    existsSync(join(directory, walFileName(1, lsn))),
  );
  if (!isThere)
    throw new StrataError('conflict', `${directory} does not contain the WAL after ${formatLsn(proposer.commitLsn)}`);
  for (;;) {
    const { damage } = await proposer.appendFromPgWal(instanceDir, Number.MAX_SAFE_INTEGER, signal);
    if (damage !== undefined) return proposer.endLsn;
  }
}

/**
 * Kills all remaining processes of the server. After its postmaster or platform was killed, a backend may still finish
 * its work and commit before it notices.
 */
async function killServer(dataDir: string): Promise<void> {
  for (;;) {
    const left = readdirSync('/proc').filter((name) => /^\d+$/.test(name) && isServer(name, dataDir));
    if (left.length === 0) return;
    for (const processId of left) {
      try {
        process.kill(Number(processId), 'SIGKILL');
      } catch {
        // The process has already exited.
      }
    }
    await sleep(DEATH_CHECK_MS);
  }
}

function isServer(processId: string, dataDir: string): boolean {
  try {
    const isThere = readlinkSync(`/proc/${processId}/cwd`) === dataDir;
    return isThere && basename(readlinkSync(`/proc/${processId}/exe`)).startsWith('postgres');
  } catch {
    return false; // The process has exited meanwhile.
  }
}
