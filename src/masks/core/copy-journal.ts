/**
 * Records the finished pieces of a full copy in its target, so that the copy can resume after an interruption.
 *
 * Each record commits in the transaction of its piece. Records are rows of `pg_shseclabel` that label no object. That
 * catalog is shared by all databases, users cannot write it, and using it adds nothing to the schema that is copied:
 *
 *   objoid, classoid  0
 *   provider          `strata_copy <fingerprint of the job> <random ID>`
 *   label             `[key, value]` as JSON, in Base64 because databases can have different encodings
 *
 * A user's view can read the records. They contain no value of the source, and the fingerprint is keyed.
 */
import { createHmac, randomUUID } from 'node:crypto';
import type { Client } from 'pg';
import type { MaskJob } from '../../api/masker/masker.ts';
import { StrataError } from '../../base/errors.ts';
import { packageVersion } from '../../base/process/package-version.ts';
import type { Target } from './sessions.ts';

/** The pieces `[start, end)` of some work, such as steps of the schema or locations in a table. */
export interface Piece {
  readonly start: number;
  readonly end: number;
  readonly rowCount?: number;
}

const OWN_ROWS = 'pg_catalog.pg_shseclabel WHERE classoid = 0 AND starts_with(provider, $1)';

export class CopyJournal {
  readonly #prefix: string;
  readonly #pieces = new Map<string, Piece[]>();

  /** Only the same job and release see the records, because any other could mask differently. */
  constructor(job: MaskJob) {
    const relevant = { ...job, secret: undefined, isResumed: undefined };
    const fingerprint = createHmac('sha256', job.secret).update(JSON.stringify([packageVersion(), relevant]));
    this.#prefix = `strata_copy ${fingerprint.digest('hex')} `;
  }

  /** Reads the records of an interrupted copy. Throws if there are none, because the target's state is then unknown. */
  async load(client: Client): Promise<void> {
    const { rows } = await client.query<{ label: string }>(`SELECT label FROM ${OWN_ROWS}`, [this.#prefix]);
    if (rows.length === 0) throw new StrataError('conflict', 'the interrupted copy cannot resume: start it again');
    for (const { label } of rows) this.#add(...(JSON.parse(atob(label)) as [string, Piece]));
  }

  finished(key: readonly (string | number)[]): readonly Piece[] {
    return this.#pieces.get(textOf(key)) ?? [];
  }

  /** Commits the target's transaction together with the record of its work, and begins a new one. */
  async commit(target: Target, key: readonly (string | number)[], piece: Piece): Promise<void> {
    const values = [this.#prefix + randomUUID(), btoa(JSON.stringify([textOf(key), piece]))];
    await (await target.as('platform')).query('INSERT INTO pg_catalog.pg_shseclabel VALUES (0, 0, $1, $2)', values);
    await target.releaseLocks();
    this.#add(textOf(key), piece);
  }

  async remove(client: Client): Promise<void> {
    await client.query(`DELETE FROM ${OWN_ROWS}`, [this.#prefix]);
    await client.query('VACUUM pg_catalog.pg_shseclabel');
  }

  #add(key: string, piece: Piece): void {
    const pieces = this.#pieces.get(key);
    if (pieces === undefined) this.#pieces.set(key, [piece]);
    else pieces.push(piece);
  }
}

function textOf(key: readonly (string | number)[]): string {
  return key.map(encodeURIComponent).join('/');
}
