/**
 * Stores the SQL editor's drafts, query history and saved queries in the browser. A draft belongs to one database of
 * one branch, so the editor never opens with text that was written for another.
 *
 * Releases before 0.8.0 stored a project's texts under `-draft` and `-history`. They are the history without `-runs`.
 */
import type { Branch } from '../api/v2/branches.ts';

const HISTORY_LENGTH = 100;
const DRAFTS_MAX = 30;
const LABEL_LENGTH = 80;

type Draft = readonly [place: string, text: string];

interface PastQuery {
  readonly text: string;
  readonly branchId?: string;
  readonly branchName?: string;
}

function read<T>(name: string, otherwise: T, storage = localStorage): T {
  try {
    return (JSON.parse(storage.getItem(name) ?? 'null') as T | null) ?? otherwise;
  } catch {
    return otherwise;
  }
}

function write(name: string, value: unknown, storage = localStorage): void {
  try {
    storage.setItem(name, JSON.stringify(value));
  } catch {
    // Ignore the error, which means that the storage is full. The previously stored value remains.
  }
}

/** Removes the drafts and the history of all projects, which can hold passwords and rows. Saved queries stay. */
export function forgetQueries(): void {
  for (const storage of [sessionStorage, localStorage]) {
    const names = Object.keys(storage).filter((name) => /^strata-sql-.*-(drafts?|runs|history)$/.test(name));
    for (const name of names) storage.removeItem(name);
  }
}

export class QueryStorage {
  readonly #name: string;
  readonly #branch: Branch;
  readonly #place: string;

  constructor(branch: Branch, database: string) {
    this.#name = `strata-sql-${branch.project_id}`;
    this.#branch = branch;
    this.#place = `${branch.id}/${database}`;
  }

  /** This browser tab's own draft, or else the latest draft of any tab. */
  get draft(): string {
    const drafts = [...this.#draftsIn(sessionStorage), ...this.#draftsIn(localStorage)];
    return drafts.find(([place]) => place === this.#place)?.[1] ?? 'SELECT now();';
  }

  set draft(text: string) {
    for (const storage of [sessionStorage, localStorage]) {
      const others = this.#draftsIn(storage).filter(([place]) => place !== this.#place);
      write(`${this.#name}-drafts`, [[this.#place, text], ...others].slice(0, DRAFTS_MAX), storage);
    }
  }

  /** This branch's queries, most recent first. Those of other branches follow, labelled with their branch. */
  get history(): readonly { readonly text: string; readonly label: string }[] {
    const isOwn = ({ branchId }: PastQuery) => branchId === this.#branch.id;
    return this.#pastQueries()
      .toSorted((a, b) => Number(isOwn(b)) - Number(isOwn(a)))
      .map((each) => {
        const origin = isOwn(each) ? '' : `[${each.branchName ?? 'unknown branch'}] `;
        return { text: each.text, label: origin + each.text.slice(0, LABEL_LENGTH) };
      });
  }

  remember(text: string): void {
    const { id: branchId, name: branchName } = this.#branch;
    const others = this.#pastQueries().filter((each) => each.text !== text || each.branchId !== branchId);
    write(`${this.#name}-runs`, [{ text, branchId, branchName }, ...others].slice(0, HISTORY_LENGTH));
  }

  get saved(): Readonly<Record<string, string>> {
    return read(`${this.#name}-saved`, {});
  }

  save(name: string, text: string): void {
    write(`${this.#name}-saved`, { ...this.saved, [name]: text });
  }

  forget(name: string): void {
    const { [name]: _forgotten, ...others } = this.saved;
    write(`${this.#name}-saved`, others);
  }

  #draftsIn(storage: Storage): readonly Draft[] {
    return read(`${this.#name}-drafts`, [], storage);
  }

  #pastQueries(): readonly PastQuery[] {
    const runs = read<PastQuery[] | undefined>(`${this.#name}-runs`, undefined);
    if (runs !== undefined) return runs;
    const texts = new Set([read<string>(`${this.#name}-draft`, ''), ...read<string[]>(`${this.#name}-history`, [])]);
    return [...texts].filter((text) => text !== '').map((text) => ({ text }));
  }
}
