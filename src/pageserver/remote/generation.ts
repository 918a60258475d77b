/**
 * Records in a pageserver's data directory which pageserver generations have used it.
 *
 *   <data dir>/generation    `strata-generation 2 <generation> <since>\n`
 *
 * `generation` belongs to the last pageserver that used this directory and had brought it up to date. Every pageserver
 * from generation `since` on has used this directory.
 *
 * If a new generation is exactly one higher, no other pageserver has started in between. The local disk is then
 * current, and the object store need not be consulted. Otherwise the store is authoritative (reconcile.ts).
 *
 * A timeline index with a generation below `since` is *inherited*: a pageserver with another disk wrote it. That
 * pageserver may still be running, and writing newer indexes under its own generation. The next pageserver could adopt
 * such an index, which might lack history that this pageserver has promised to retain, such as a new branch point. Each
 * inherited index is therefore uploaded again under this pageserver's generation (timeline-upload.ts). This happens
 * promptly, and always before the pageserver makes such a promise.
 */

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Generations } from '../../api/generations.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';

const FILE_NAME = 'generation';

export interface KnownGeneration {
  readonly generation: number;
  readonly since: number;
}

/** Reads the directory's generation file. Returns undefined if there is none yet. */
export function readGeneration(dataDir: string): KnownGeneration | undefined {
  const path = join(dataDir, FILE_NAME);
  let text: string;
  try {
    text = readFileSync(path, 'latin1');
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
  // Treat a version 1 generation file as missing, because it lacks the `since` field. The pageserver then reconciles
  // its disk with the object store.
  if (/^strata-generation 1 \d+\n$/.test(text)) return undefined;
  const match = /^strata-generation 2 (\d+) (\d+)\n$/.exec(text);
  if (match === null)
    throw new StrataError(
      'internal',
      `${path} is corrupt: remove it to make the pageserver load its state from the object store`,
    );
  return { generation: Number(match[1]), since: Number(match[2]) };
}

export function writeGeneration(dataDir: string, { generation, since }: KnownGeneration): void {
  writeFileDurably(join(dataDir, FILE_NAME), `strata-generation 2 ${generation} ${since}\n`, 0o600);
}

/**
 * Asks the control plane whether a pageserver generation is still the latest. A caller never uses a request that was
 * sent before its call, because that answer could be outdated. All callers that arrive during one request share the
 * next one.
 */
export class GenerationCheck {
  readonly #generations: Pick<Generations, 'isLatest'>;
  readonly #generation: number;
  #current: Promise<boolean> | undefined;
  #next: Promise<boolean> | undefined;

  constructor(generations: Pick<Generations, 'isLatest'>, generation: number) {
    this.#generations = generations;
    this.#generation = generation;
  }

  /**
   * Returns whether the generation is still the latest, from a request to the control plane that is sent after this
   * call. Rejects if the control plane is unreachable.
   */
  isLatest(): Promise<boolean> {
    if (this.#current === undefined) return this.#ask();
    this.#next ??= this.#current
      .catch(() => {})
      .then(() => {
        this.#next = undefined;
        return this.#ask();
      });
    return this.#next;
  }

  #ask(): Promise<boolean> {
    const asked: Promise<boolean> = this.#generations.isLatest(this.#generation).finally(() => {
      if (this.#current === asked) this.#current = undefined;
    });
    this.#current = asked;
    return asked;
  }
}
