/** Reads the stream's changes in the encoding of the source's database, which test_decoding does not convert. */
import { isAscii } from 'node:buffer';
import { LRUCache } from 'lru-cache';
import { quoteName } from '../../../postgres/sql-text.ts';
import type { Scratch } from '../target/scratch.ts';
import { type StoredChange, readChange, readTableNames, tablesPart } from './decoding.ts';

export interface StreamedName {
  readonly schema: string;
  readonly name: string;
  /** The result of `quoteName` for both. */
  readonly id: string;
}

const NAMES_MAX = 50_000;

export class Decoder {
  readonly #session: Pick<Scratch, 'query'>;
  readonly #encoding: string;
  readonly #names = new LRUCache<string, readonly StreamedName[]>({ max: NAMES_MAX });

  constructor(session: Pick<Scratch, 'query'>, encoding: string) {
    this.#session = session;
    this.#encoding = encoding;
  }

  /** Only TRUNCATE names several tables. */
  async tablesOf(change: Buffer): Promise<readonly StreamedName[]> {
    const bytes = tablesPart(change);
    const text = bytes.toString('latin1');
    const known = this.#names.get(text);
    if (known !== undefined) return known;
    const found = readTableNames((await this.#recode(bytes)).toString());
    const names = found.map(({ schema, name }) => ({ schema, name, id: quoteName(schema, name) }));
    this.#names.set(text, names);
    return names;
  }

  async read(change: Buffer): Promise<StoredChange> {
    return readChange(await this.#recode(change));
  }

  async #recode(bytes: Buffer): Promise<Buffer> {
    if (this.#encoding === 'UTF8' || this.#encoding === 'SQL_ASCII' || isAscii(bytes)) return bytes;
    const sql = `SELECT convert($1, $2, 'UTF8') AS bytes`;
    return (await this.#session.query<{ bytes: Buffer }>(sql, [bytes, this.#encoding]))[0]!.bytes;
  }
}
