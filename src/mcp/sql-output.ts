/**
 * Collects what the statements of one tool call return, up to fixed sizes. Values stay in Postgres' text format, so no
 * number is rounded and no time is shifted. Rows are arrays, because column names can repeat.
 */
import type { Value } from './bounded-reader.ts';
import { sizeOf } from './replies.ts';

export interface StatementResult {
  /** The command tag, such as `UPDATE 3`. Absent if the statement did not finish. */
  command?: string;
  columns?: string[];
  rows?: (readonly Value[])[];
  omitted_rows?: number;
}

/** An error or a notice. */
export type ServerMessage = Partial<Record<(typeof FIELDS)[keyof typeof FIELDS], string>>;

const FIELDS = { V: 'severity', C: 'code', M: 'message', D: 'detail', H: 'hint', P: 'position', W: 'where' } as const;
const FIELD_LENGTH_MAX = 1000;
/** The size of the fixed fields that follow each column's name in a RowDescription message. */
const COLUMN_FIELDS_BYTES = 18;

export class SqlOutput {
  readonly results: StatementResult[] = [];
  readonly notices: ServerMessage[] = [];
  /** The first error. */
  error: ServerMessage | undefined;
  /** True if anything was omitted or shortened. */
  isCut = false;
  readonly #maxRows: number;
  /**
   * The remaining output budget, in bytes. Rows, statements and notices have separate budgets, so that many rows or
   * notices cannot crowd out the results of later statements.
   */
  readonly #leftBytes = { rows: 32 * 1024, statements: 10 * 1024, notices: 3 * 1024 };
  #current: StatementResult | undefined;

  /** `maxRows` applies to each statement. */
  constructor(maxRows: number) {
    this.#maxRows = maxRows;
  }

  get wantsRow(): boolean {
    return this.#leftBytes.rows > 0 && (this.#current?.rows?.length ?? Infinity) < this.#maxRows;
  }

  row(values: readonly Value[]): void {
    this.#current!.rows!.push(values);
    this.#leftBytes.rows -= sizeOf(values) + 1;
    this.isCut ||= values.some((value) => value !== null && typeof value === 'object');
  }

  skippedRow(): void {
    this.isCut = true;
    if (this.#current !== undefined) this.#current.omitted_rows = (this.#current.omitted_rows ?? 0) + 1;
  }

  message(type: string, payload: Buffer): void {
    switch (type) {
      case 'T': // RowDescription
        this.#current = this.#add('statements', this.results, () => ({ columns: columnsOf(payload), rows: [] }));
        return;
      case 'H': // CopyOutResponse
        this.#current = this.#add('statements', this.results, () => ({ rows: [] }));
        return;
      case 'C': {
        const command = payload.toString('utf8', 0, payload.length - 1);
        if (this.#current === undefined) this.#add('statements', this.results, () => ({ command }));
        else this.#current.command = command;
        this.#current = undefined;
        return;
      }
      case 'N':
        this.#add('notices', this.notices, () => this.#fieldsOf(payload));
        return;
      case 'E':
        this.error ??= this.#fieldsOf(payload);
        this.#current = undefined;
        return;
      default:
    }
  }

  #add<T>(kind: 'statements' | 'notices', list: T[], build: () => T): T | undefined {
    if (this.#leftBytes[kind] <= 0) {
      this.isCut = true;
      return undefined;
    }
    const item = build();
    this.#leftBytes[kind] -= sizeOf(item) + 1;
    list.push(item);
    return item;
  }

  /** Decodes an ErrorResponse or a NoticeResponse, whose end the reader may have cut off. */
  #fieldsOf(payload: Buffer): ServerMessage {
    const fields: ServerMessage = {};
    for (const field of payload.toString().split('\0')) {
      const name = FIELDS[field[0] as keyof typeof FIELDS] as keyof ServerMessage | undefined;
      if (name === undefined) continue;
      const isLong = field.length > 1 + FIELD_LENGTH_MAX;
      fields[name] = field.slice(1, 1 + FIELD_LENGTH_MAX).toWellFormed() + (isLong ? '…' : '');
      this.isCut ||= isLong;
    }
    return fields;
  }
}

function columnsOf(description: Buffer): string[] {
  let at = 2;
  return Array.from({ length: description.readUInt16BE() }, () => {
    const end = description.indexOf(0, at);
    const name = description.toString('utf8', at, end);
    at = end + 1 + COLUMN_FIELDS_BYTES;
    return name;
  });
}
