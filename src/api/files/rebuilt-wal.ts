/**
 * Records the WAL that was rebuilt after a majority of the safekeepers had lost it, for `strata status`. The entries
 * are in `rebuilt-logs.json` in the data directory, newest last.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';

export interface RebuiltLog {
  readonly timelineId: string;
  readonly atMs: number;
  /** The WAL rebuild preserved all WAL before this LSN. Any commits acknowledged after it are lost. */
  readonly keptLsn: Lsn;
  /** The time of the last commit that the WAL rebuild preserved, if known. */
  readonly lastCommitMs: number | undefined;
  /**
   * The source of the rebuilt WAL, which is the surviving copy that had the most WAL. `backup` is a special case in
   * which no WAL was lost: the platform was started from a backup, so its WAL begins at the LSN of the backup's pages.
   */
  readonly source: 'object store' | 'pageserver' | 'another safekeeper' | 'backup';
  /** The IDs of the safekeepers that received the rebuilt WAL, because they had lost it or their copy was corrupt. */
  readonly safekeepers: readonly number[];
  /**
   * The end of the WAL that the rebuild could not recover. According to the surviving copies, commits may have been
   * acknowledged up to this LSN. Absent if nothing was lost.
   */
  readonly lostLsn?: Lsn;
  readonly damage?: readonly RebuildCorruption[];
}

/** A preview of a rebuild of lost WAL, including the LSN up to which WAL would be preserved. */
export interface PlannedRebuild extends Omit<RebuiltLog, 'atMs'> {
  /**
   * The highest LSN that may have been committed: the greater of `lostLsn` and the last commit LSN reported to the
   * pageserver. The rebuild loses the WAL between `keptLsn` and this LSN.
   */
  readonly heardLsn: Lsn | undefined;
}

/** A corrupt record that was found while a timeline's lost WAL was being rebuilt from the surviving copies. */
export interface RebuildCorruption {
  /** Where the corrupt copy of the WAL was found: on a safekeeper, or in the object store. */
  readonly origin: string;
  /** The LSN of the corrupt record. The WAL before it is intact. */
  readonly lsn: Lsn;
  readonly reason: string;
  /**
   * How a WAL rebuild handled a corrupt record. `copied`: another source had the record. `ingested`: no source had it,
   * but the pageserver has its pages. `none`: the record and all later WAL are lost.
   */
  readonly remedy: 'copied' | 'ingested' | 'none';
}

const FILE_NAME = 'rebuilt-logs.json';
const KEPT = 1_000;

export function readRebuiltLogs(dataDir: string): readonly RebuiltLog[] {
  let text: string;
  try {
    text = readFileSync(join(dataDir, FILE_NAME), 'utf8');
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return [];
    throw error;
  }
  return (JSON.parse(text) as { readonly logs: readonly RebuiltLog[] }).logs;
}

/**
 * Appends entries to the file that records WAL rebuilds, and drops the oldest ones beyond a limit. Entries for a start
 * from a backup are never dropped, because they show that the timeline has no WAL for the earlier part of its history.
 */
export function noteRebuiltLog(dataDir: string, ...rebuilt: readonly RebuiltLog[]): void {
  const known = [...readRebuiltLogs(dataDir), ...rebuilt];
  const isOfBackup = ({ source }: RebuiltLog): boolean => source === 'backup';
  const logs = [...known.filter(isOfBackup), ...known.filter((each) => !isOfBackup(each)).slice(-KEPT)];
  writeFileDurably(join(dataDir, FILE_NAME), `${JSON.stringify({ version: 1, logs }, undefined, 2)}\n`, 0o600);
}

/** Describes a rebuild of lost WAL in one sentence, for users. */
export function describeRebuiltLog(rebuilt: RebuiltLog): string {
  const { timelineId, keptLsn, lastCommitMs, lostLsn, source, safekeepers, damage = [] } = rebuilt;
  const when = lastCommitMs === undefined ? '' : `, last commit at ${new Date(lastCommitMs).toISOString()}`;
  const lost = `safekeepers ${safekeepers.join(', ')} lost the WAL of timeline ${timelineId}`;
  const from = source === 'another safekeeper' ? source : `the ${source}`;
  const after =
    lostLsn === undefined ? '' : `; commits acknowledged after that point, up to ${formatLsn(lostLsn)}, are lost`;
  const found = damage.map((each) => `; ${describeCorruption(each)}`).join('');
  const repair = `rebuilt from ${from} up to ${formatLsn(keptLsn)}${when}`;
  return `${lost}: ${repair}; nothing before that is lost${after}${found}`;
}

const REMEDIES = {
  copied: 'restored from another copy',
  ingested: 'no intact copy exists, but none is needed because the pageserver has its pages',
  none: 'no intact copy exists, so this WAL and all later WAL is lost',
} as const;

export function describeCorruption({ origin, lsn, reason, remedy }: RebuildCorruption): string {
  return `corrupt in ${origin} at ${formatLsn(lsn)} (${reason}): ${REMEDIES[remedy]}`;
}
