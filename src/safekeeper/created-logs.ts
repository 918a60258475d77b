/**
 * Lists the timelines that a safekeeper has created, so that it can tell a timeline that it never had from one that it
 * has lost. If it never had a timeline, an empty copy can be created at any time. That copy can vote at once, like the
 * copy of any safekeeper that lags (consensus/proposer.ts).
 *
 *   <data dir>/created/<timeline id>   an empty file, durable before the timeline's control file is
 *   <data dir>/created/complete        an empty file, present only if the directory names every log that was here
 *
 * On an empty disk or an old copy of a disk, the list is incomplete. It becomes complete when the safekeeper has caught
 * up with the other safekeepers, because it then has every timeline that is in use.
 */
import { mkdir, readdir, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { syncDirectory } from '../base/disk/durable-file.ts';

const DIRECTORY_NAME = 'created';
const COMPLETE = 'complete';

export class CreatedLogs {
  readonly #directory: string;
  readonly #names: Set<string>;

  private constructor(directory: string, names: readonly string[]) {
    this.#directory = directory;
    this.#names = new Set(names);
  }

  /**
   * Opens the list of timelines that this safekeeper has created, and adds `timelineIds`, the timelines now on its
   * disk. The list may lack some of those.
   */
  static async open(dataDir: string, timelineIds: readonly string[]): Promise<CreatedLogs> {
    const directory = join(dataDir, DIRECTORY_NAME);
    if ((await mkdir(directory, { recursive: true, mode: 0o700 })) !== undefined) await syncDirectory(dataDir);
    const created = new CreatedLogs(directory, await readdir(directory));
    await created.add(timelineIds);
    return created;
  }

  /**
   * Durably deletes the list of timelines that this safekeeper has created. The list then counts as incomplete, so it
   * no longer proves that a timeline was never here.
   */
  static async distrust(dataDir: string): Promise<void> {
    await rm(join(dataDir, DIRECTORY_NAME), { recursive: true, force: true });
    await syncDirectory(dataDir);
  }

  neverHad(timelineId: string): boolean {
    return this.#names.has(COMPLETE) && !this.#names.has(timelineId);
  }

  async add(names: readonly string[]): Promise<void> {
    const missing = names.filter((name) => !this.#names.has(name));
    if (missing.length === 0) return;
    for (const name of missing) await writeFile(join(this.#directory, name), '', { mode: 0o600 });
    await syncDirectory(this.#directory);
    for (const name of missing) this.#names.add(name);
  }

  markComplete(): Promise<void> {
    return this.add([COMPLETE]);
  }
}
