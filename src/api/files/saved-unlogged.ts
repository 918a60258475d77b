/**
 * Lists the unlogged relations that a clean shutdown has stored. Their pages are page images in the branch's WAL
 * (compute/wal/unlogged-pages.ts), and this list is a file there (decoding-files.ts). Integers are little-endian:
 *
 *   offset  size  field
 *        0     4  version, 1
 *        4    16  timeline ID
 *       20     8  the LSN at which the shutdown's WAL ends
 *       28     8  the control file's counter of fake LSNs
 *       36   16n  forks, in ascending order: database, relation, fork and number of blocks, u32 each
 *
 * The list is valid only at that LSN of that timeline. After a crash, in a child and at any earlier point, unlogged
 * relations are therefore empty. So is a relation that the list omits.
 */
import { StrataError } from '../../base/errors.ts';
import { type Lsn, readLsn, writeLsn } from '../../postgres/lsn.ts';
import { FORK_INIT, type Forks, type RelationForkKey } from '../../postgres/relation.ts';
import { type DecodingFile, UNLOGGED_PATH } from './decoding-files.ts';

export interface SavedFork {
  readonly db: number;
  readonly rel: number;
  readonly fork: number;
  readonly blocks: number;
}

export interface SavedUnlogged {
  readonly unloggedLsn: Lsn;
  readonly forks: readonly SavedFork[];
}

/** The timeline whose unlogged relations a copy of its head takes over, because that copy replaces it. */
export interface UnloggedOrigin {
  readonly timelineId: string;
  /** If true, the copy fails instead of starting with empty relations. */
  readonly isRequired: boolean;
}

/** The parts of a basebackup that concern the list. */
interface StoredState {
  readonly lsn: Lsn;
  readonly decodingFiles: readonly Omit<DecodingFile, 'timelineId'>[];
  readonly relations: Forks<RelationForkKey>;
}

const VERSION = 1;
const HEADER_BYTES = 36;
const FORK_BYTES = 16;

/** The length of the result does not depend on `lsn`. */
export function encodeSavedUnlogged(timelineId: string, lsn: Lsn, saved: SavedUnlogged): DecodingFile {
  const header = Buffer.alloc(HEADER_BYTES);
  header.writeUInt32LE(VERSION);
  header.write(timelineId, 4, 'hex');
  writeLsn(header, lsn, 20);
  writeLsn(header, saved.unloggedLsn, 28);
  const forks = saved.forks.toSorted((a, b) => a.db - b.db || a.rel - b.rel || a.fork - b.fork);
  const words = Uint32Array.from(forks.flatMap(({ db, rel, fork, blocks }) => [db, rel, fork, blocks]));
  return { timelineId, path: UNLOGGED_PATH, bytes: Buffer.concat([header, Buffer.from(words.buffer)]) };
}

/** Returns undefined unless the basebackup is from the end of a clean shutdown of the origin. */
export function savedUnloggedOf(basebackup: StoredState, origin: UnloggedOrigin): SavedUnlogged | undefined {
  const bytes = basebackup.decodingFiles.find(({ path }) => path === UNLOGGED_PATH)?.bytes;
  const isValid =
    bytes?.readUInt32LE() === VERSION &&
    bytes.toString('hex', 4, 20) === origin.timelineId &&
    readLsn(bytes, 20) === basebackup.lsn;
  if (!isValid) return origin.isRequired ? rejectUnlogged(basebackup) : undefined;
  const forks = Array.from({ length: (bytes.length - HEADER_BYTES) / FORK_BYTES }, (_, index) => {
    const word = (number: number): number => bytes.readUInt32LE(HEADER_BYTES + index * FORK_BYTES + number * 4);
    return { db: word(0), rel: word(1), fork: word(2), blocks: word(3) };
  });
  return { unloggedLsn: readLsn(bytes, 28), forks };
}

export function nameOf({ db, rel }: Pick<SavedFork, 'db' | 'rel'>): string {
  return `${db}/${rel}`;
}

function rejectUnlogged({ relations }: StoredState): undefined {
  relations.forEach(({ fork }) => {
    if (fork !== FORK_INIT) return;
    throw new StrataError(
      'conflict',
      'the rows of unlogged tables were not stored when the branch stopped, so nothing was changed: ' +
        'check the free disk space with "strata doctor", and try again',
    );
  });
}
