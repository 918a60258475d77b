/**
 * Collects which rows each commit of the source has changed, within one transaction of the branch. With that, a revert
 * can say which of these commits it undoes (control/history/source-commits.ts).
 */
import type { AppliedCommit, AppliedCommits } from '../../api/follow/state-table.ts';

const KEYS_MAX = 100;
/** Limits the WAL of one log. Past the first size, it has no more keys. Past the second, it is abandoned. */
const [KEYED_BYTES_MAX, BYTES_MAX] = [256 * 1024, 512 * 1024];
const [COMMIT_BYTES, TABLE_BYTES] = [50, 50];

export class CommitLog {
  readonly #log = {
    commits: [] as AppliedCommit[],
    keyColumns: {} as Record<string, readonly string[]>,
    copiedTables: [] as string[],
  } satisfies AppliedCommits;
  #tables: Record<string, AppliedCommit['tables'][string]> = {};
  #sizeBytes = 0;

  /** Returns undefined if the log is too large. */
  get text(): string | undefined {
    return this.#sizeBytes > BYTES_MAX ? undefined : JSON.stringify(this.#log);
  }

  /** `keys` has the row's old and new key. It is empty or has `undefined` if the key is unknown. */
  addRow(table: string, columns: readonly string[] | undefined, keys: readonly (string | undefined)[]): void {
    if (this.#sizeBytes > BYTES_MAX) return;
    if (this.#tables[table] === undefined) this.#sizeBytes += TABLE_BYTES;
    const changed = (this.#tables[table] ??= { rows: 0, keys: [] });
    const known = columns && (this.#log.keyColumns[table] ??= columns);
    const isKeyed = known !== undefined && (known === columns || known.join() === columns!.join());
    const fits = ++changed.rows <= KEYS_MAX && this.#sizeBytes <= KEYED_BYTES_MAX;
    if (!isKeyed || !fits || keys.length === 0 || keys.includes(undefined)) changed.keys = null;
    for (const key of keys) if (changed.keys?.push(key!) !== undefined) this.#sizeBytes += key!.length;
  }

  endCommit(xid: number, atMs: number): void {
    if ((this.#sizeBytes += COMMIT_BYTES) <= BYTES_MAX) this.#log.commits.push({ xid, atMs, tables: this.#tables });
    this.#tables = {};
  }

  addCopy(table: string): void {
    this.#log.copiedTables.push(table);
  }
}
