/** Sends many prepared statements in one round trip. The `pg` package would wait for each result. */
import type { Client, Submittable } from 'pg';
import { connectionOf } from '../../../pg-tools/raw-query.ts';
import { cstring, encodeMessage } from '../../../postgres/wire.ts';

export interface Execution {
  readonly sql: string;
  /** The parameters as text, in the session's encoding. */
  values: readonly (Buffer | null)[];
}

export interface PipelineResult {
  /** The number of rows that each completed execution affected. */
  readonly rowCounts: readonly number[];
  /** The error of the execution after the completed ones. */
  readonly error?: Error;
}

const STATEMENTS_MAX = 2_000;
const EXECUTE = encodeMessage('E', Buffer.alloc(5));
/** A Bind message without its statement's name and its values: type, length, portal and three counts. */
const BIND_BYTES = 12;

export class Pipeline {
  readonly #client: Client;
  readonly #names = new Map<string, Buffer>();
  #isStale = false;

  constructor(client: Client) {
    this.#client = client;
  }

  /** Discards the prepared statements, whose parameter types a schema change may have outdated. */
  reset(): void {
    this.#isStale = true;
  }

  async run(executions: readonly Execution[]): Promise<PipelineResult> {
    if (this.#isStale || this.#names.size > STATEMENTS_MAX) {
      await this.#client.query('DEALLOCATE ALL');
      this.#names.clear();
    }
    this.#isStale = true;
    const bytes = this.#encode(executions);
    const rowCounts: number[] = [];
    return new Promise((resolve) => {
      const query = {
        submit: () => void connectionOf(this.#client).stream.write(bytes),
        handleCommandComplete: ({ text }: { text: string }) =>
          rowCounts.push(Number(text.slice(text.lastIndexOf(' ')))),
        handleError: (error: Error) => resolve({ rowCounts, error }),
        handleReadyForQuery: () => {
          this.#isStale = false;
          resolve({ rowCounts });
        },
      };
      this.#client.query(query as Submittable);
    });
  }

  #encode(executions: readonly Execution[]): Buffer {
    const parts: Buffer[] = [];
    for (const { sql, values } of executions) {
      let name = this.#names.get(sql);
      if (name === undefined) {
        this.#names.set(sql, (name = cstring(`s${this.#names.size}`)));
        parts.push(encodeMessage('P', name, cstring(sql), Buffer.alloc(2)));
      }
      parts.push(encodeBind(name, values), EXECUTE);
    }
    parts.push(encodeMessage('S'));
    return Buffer.concat(parts);
  }
}

function encodeBind(name: Buffer, values: Execution['values']): Buffer {
  const size = values.reduce((sum, value) => sum + 4 + (value?.length ?? 0), BIND_BYTES + name.length);
  const bytes = Buffer.allocUnsafe(size);
  bytes[0] = 0x42;
  bytes.writeUInt32BE(size - 1, 1);
  bytes[5] = 0;
  bytes.set(name, 6);
  // This 32-bit write fills two 16-bit fields of Bind: zero format codes, which means text, and the parameter count.
  let at = bytes.writeUInt32BE(values.length, 6 + name.length);
  for (const value of values) {
    at = bytes.writeInt32BE(value?.length ?? -1, at);
    if (value === null) continue;
    bytes.set(value, at);
    at += value.length;
  }
  bytes.writeUInt16BE(0, at);
  return bytes;
}
