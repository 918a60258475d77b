/** Adds COPY … FROM STDIN to `pg`, whose plain queries reject the server's request for data. */
import { once } from 'node:events';
import type { Writable } from 'node:stream';
import { type Client, Query } from 'pg';

/** The members of `pg`'s connection that are used here. Its type declarations omit them. */
interface CopyConnection {
  readonly stream: Writable;
  sendCopyFromChunk(chunk: Buffer): void;
  endCopyFrom(): void;
}

class CopyIn extends Query {
  readonly #lines: Iterable<string>;

  constructor(statement: string, lines: Iterable<string>) {
    super(statement);
    this.#lines = lines;
  }

  /** Called by the driver when the server is ready for the data. */
  async handleCopyInResponse(connection: CopyConnection): Promise<void> {
    for (const line of this.#lines) {
      connection.sendCopyFromChunk(Buffer.from(line));
      if (connection.stream.writableNeedDrain) await once(connection.stream, 'drain');
    }
    connection.endCopyFrom();
  }
}

/** Copies `lines` into a table. Each line must include its newline. */
export async function copyIn(client: Client, table: string, lines: Iterable<string>): Promise<void> {
  await once(client.query(new CopyIn(`COPY ${table} FROM STDIN`, lines)), 'end');
}
