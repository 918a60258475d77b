/**
 * Turns the tar archive of a base backup into the first state of a timeline (docs/internals/follow-physical.md).
 *
 * Layers need keys in order, but the archive has files in any order. A large relation file is one range of keys, so it
 * becomes layers of its own as it arrives, and leaves only a sparse file. All other files are written to a directory,
 * which is then imported like that of a stopped cluster (import.ts).
 *
 * The server changes its files during the backup, so pages can be torn, and files can be missing or incomplete. The WAL
 * up to the backup's end replaces or removes all of those. Nothing may read the timeline before that LSN. Page
 * checksums are not verified here: the server does that, and can tell a torn page from a corrupt one.
 */

import { type FileHandle, mkdir, open, readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { setImmediate as turn } from 'node:timers/promises';
import { type ParseEvent, Parser } from 'tar';
import { CONTROL_FILE_PATH, ControlFileError, decodeControlFile } from '../../postgres/control-file.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import {
  BLOCKS_PER_SEGMENT,
  parseRelationPath,
  RELATION_SEGMENT_SIZE,
  type RelationFile,
} from '../../postgres/relation.ts';
import { type Key, relationBlockKey } from '../key.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import { ImportTarget } from '../store/import-target.ts';
import type { NewImport } from '../store/timelines.ts';
import { importFiles, isZero } from './import.ts';
import { ImportError } from './import-check.ts';

/** Relation files of at least this size get their own layers. */
const LARGE_FILE_BYTES = 16 * 1024 * 1024;
const PAGES_BETWEEN_DRAINS = 64;

const DIRECTORIES = [
  ...['base', 'global', 'pg_xact', 'pg_commit_ts', 'pg_multixact/members', 'pg_multixact/offsets'],
  ...['pg_twophase', 'pg_logical'],
];
/** The files that an import reads. Settings, slots, logs and keys are never stored. */
const WANTED_FILE = new RegExp(
  '^(?:(?:base/\\d+|global)/(?:\\d+(?:_[a-z]+)?(?:\\.\\d+)?|pg_filenode\\.map|pg_control)' +
    '|(?:pg_xact|pg_commit_ts|pg_multixact/(?:members|offsets)|pg_twophase)/[0-9A-F]+' +
    '|pg_logical/replorigin_checkpoint)$',
);
const DATABASE_DIRECTORY = /^base\/\d+\/?$/;

interface FileSink {
  write(bytes: Buffer): Promise<void>;
  finish(): Promise<void>;
  abort(): Promise<void>;
}

/** Imports one base backup. Calls of its methods must not overlap. */
export class OnlineBackup {
  readonly #directory: string;
  readonly #timelineId: string;
  readonly #lsn: Lsn;
  readonly #parser = new Parser({ strict: true });
  /** The layers of each large file, by path. */
  readonly #layers = new Map<string, readonly LayerDescription[]>();
  /** The paths of the relation files that must be full, because a later segment exists. */
  readonly #fullSegments = new Set<string>();
  #file: FileSink | undefined;
  #hasDirectories = false;

  /** `directory` must not exist. All keys get the LSN `lsn`. */
  constructor(directory: string, timelineId: string, lsn: Lsn) {
    this.#directory = directory;
    this.#timelineId = timelineId;
    this.#lsn = lsn;
  }

  /** Consumes the next bytes of the archive. */
  async write(bytes: Buffer): Promise<void> {
    if (!this.#hasDirectories) {
      for (const name of DIRECTORIES) await mkdir(join(this.#directory, name), { recursive: true, mode: 0o700 });
      this.#hasDirectories = true;
    }
    this.#parser.push(bytes);
    for (let event = this.#nextEvent(); event !== undefined; event = this.#nextEvent()) await this.#handle(event);
  }

  /** Describes the timeline, once the whole archive is written. Throws ImportError for an unsupported Postgres. */
  async describe(recordLsn: Lsn): Promise<Pick<NewImport, 'pgVersion' | 'lsn' | 'recordLsn'>> {
    return { pgVersion: (await this.#controlFile()).version, lsn: this.#lsn, recordLsn };
  }

  async importInto(target: ImportTarget, recordStartLsn: Lsn, signal: AbortSignal): Promise<void> {
    for (const path of this.#fullSegments) await resize(join(this.#directory, path), RELATION_SEGMENT_SIZE);
    // The control file is the last file of the archive, so its checkpoint can be later than the backup's start. Its
    // counters are still valid at the backup's end, because the WAL only raises them or sets them again.
    const controlFile = { ...(await this.#controlFile()), dataChecksumVersion: 0 };
    const cluster = { lsn: this.#lsn, recordStartLsn, pgVersion: controlFile.version, controlFile };
    await importFiles(this.#directory, cluster, target, {
      signal,
      putFile: async (path) => {
        const layers = this.#layers.get(path);
        if (layers !== undefined) await target.include(this.#directory, layers);
        return layers !== undefined;
      },
    });
  }

  async discard(): Promise<void> {
    await this.#file?.abort();
    await rm(this.#directory, { recursive: true, force: true });
  }

  async #controlFile() {
    try {
      return decodeControlFile(await readFile(join(this.#directory, CONTROL_FILE_PATH)));
    } catch (error) {
      throw error instanceof ControlFileError ? new ImportError(error.message, { cause: error }) : error;
    }
  }

  #nextEvent(): ParseEvent | undefined {
    try {
      return this.#parser.next();
    } catch (error) {
      throw new Error(`the base backup is not a valid archive: ${(error as Error).message}`, { cause: error });
    }
  }

  async #handle(event: ParseEvent): Promise<void> {
    if (event.type === 'entry') {
      const { type, size } = event.entry;
      const path = event.entry.path.replace(/^\.\//, '');
      if (DATABASE_DIRECTORY.test(path)) await this.#createDatabase(path);
      if (type === 'File' && WANTED_FILE.test(path)) this.#file = await this.#open(path, size);
    } else if (event.type === 'body') {
      await this.#file?.write(Buffer.from(event.data.buffer, event.data.byteOffset, event.data.length));
    } else {
      await this.#file?.finish();
      this.#file = undefined;
    }
  }

  /**
   * Creates a database's directory with an empty pg_filenode.map, because the backup can lack that file for a database
   * that was being created or dropped.
   */
  async #createDatabase(path: string): Promise<void> {
    await mkdir(join(this.#directory, path), { recursive: true, mode: 0o700 });
    await writeFile(join(this.#directory, path, 'pg_filenode.map'), '', { mode: 0o600 });
  }

  async #open(path: string, sizeBytes: number): Promise<FileSink> {
    const fullPath = join(this.#directory, path);
    const relation = parseRelationPath(path);
    if (relation === undefined) return plainFile(await open(fullPath, 'w', 0o600), sizeBytes);
    // A relation that grows during the backup can end inside a page, and can have a partial segment before a later one.
    const wholeBytes = sizeBytes - (sizeBytes % BLOCK_SIZE);
    for (let segment = 0; wholeBytes > 0 && segment < relation.segment; segment++) {
      this.#fullSegments.add(path.replace(/\.\d+$/, segment === 0 ? '' : `.${segment}`));
    }
    if (wholeBytes < LARGE_FILE_BYTES) return plainFile(await open(fullPath, 'w', 0o600), wholeBytes);
    await resize(fullPath, wholeBytes);
    const index = { timelineId: this.#timelineId, startLsn: this.#lsn, ancestor: undefined };
    const target = await ImportTarget.create(this.#directory, index, blockKey(relation, 0));
    return largeFile(target, relation, (layers) => this.#layers.set(path, layers));
  }
}

/** Stores the first `sizeBytes` bytes of a file. */
function plainFile(file: FileHandle, sizeBytes: number): FileSink {
  let leftBytes = sizeBytes;
  return {
    write: async (bytes) => {
      const wanted = bytes.subarray(0, leftBytes);
      leftBytes -= wanted.length;
      await file.writeFile(wanted);
    },
    finish: () => file.close(),
    abort: () => file.close(),
  };
}

function largeFile(
  target: ImportTarget,
  relation: RelationFile,
  onFinished: (layers: readonly LayerDescription[]) => void,
): FileSink {
  const partial = Buffer.alloc(BLOCK_SIZE);
  let partialBytes = 0;
  let pageCount = 0;
  return {
    write: async (bytes) => {
      for (let at = 0; at < bytes.length;) {
        let page = bytes.subarray(at, at + BLOCK_SIZE - partialBytes);
        at += page.length;
        if (page.length < BLOCK_SIZE) {
          partialBytes += page.copy(partial, partialBytes);
          if (partialBytes < BLOCK_SIZE) return;
          [page, partialBytes] = [partial, 0];
        }
        if (!isZero(page)) target.put(blockKey(relation, pageCount), page);
        if (++pageCount % PAGES_BETWEEN_DRAINS !== 0) continue;
        await target.drain();
        await turn();
      }
    },
    finish: async () => onFinished(await target.finish(blockKey(relation, pageCount))),
    abort: () => target.abort(),
  };
}

function blockKey({ spc, db, rel, fork, segment }: RelationFile, page: number): Key {
  return relationBlockKey(spc, db, rel, fork, segment * BLOCKS_PER_SEGMENT + page);
}

/** Extends a file with a hole, and creates it if necessary. */
async function resize(path: string, sizeBytes: number): Promise<void> {
  await using file = await open(path, 'a', 0o600);
  await file.truncate(sizeBytes);
}
