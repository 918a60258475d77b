/**
 * Measures the overhead of SQL over HTTP. The same query runs sequentially on a persistent connection: over TCP, and
 * with `POST /sql` on the Postgres port and on the API port.
 */
import { connect, type Socket } from 'node:net';
import { Client } from 'pg';
import { withoutVerification } from '../../test/harness/platform.ts';
import type { Contenders } from '../harness/contenders.ts';
import { elapsedMs, inTurns, median, type Row } from '../harness/measure.ts';

const QUERIES = 1_000;
const WARM_UP = 2_000; // `WARM_UP` is the number of queries that warm up the JIT of a newly started proxy.

export async function sqlOverHttp({ strata, rounds }: Contenders): Promise<Row[]> {
  const { connectionString } = strata;
  const { hostname, port } = new URL(connectionString);
  const client = new Client({ connectionString: withoutVerification(connectionString) });
  await client.connect();
  const atPostgres = new SqlConnection(hostname, Number(port), connectionString);
  const atApi = new SqlConnection('127.0.0.1', strata.httpPort, connectionString);
  try {
    const [tcp, own, api] = await inTurns(
      Math.max(3, rounds),
      () => p50(() => client.query({ text: 'SELECT $1::int AS one', values: [1] })),
      () => p50(() => atPostgres.ask()),
      () => p50(() => atApi.ask()),
    );
    const row = (name: string, value: number): Row => ({
      question: `one query by ${name}, p50`,
      unit: 'ms',
      vanilla: undefined,
      strata: value,
      isRate: false,
      note: `${(value - tcp!).toFixed(2)} ms more than over TCP`,
    });
    return [
      { ...row('TCP', tcp!), note: '' },
      row("POST /sql at Postgres' port", own!),
      row("POST /sql at the API's port", api!),
    ];
  } finally {
    atPostgres.close();
    atApi.close();
    await client.end();
  }
}

async function p50(query: () => Promise<unknown>): Promise<number> {
  for (let i = 0; i < WARM_UP; i++) await query();
  const times: number[] = [];
  for (let i = 0; i < QUERIES; i++) times.push(await elapsedMs(query));
  return median(times);
}

/** A minimal keep-alive HTTP client, so that no driver's overhead is measured. */
class SqlConnection {
  readonly #socket: Socket;
  readonly #request: string;
  #answer = '';
  #answered: ((answer: string) => void) | undefined;

  constructor(host: string, port: number, connectionString: string) {
    const body = '{"query":"SELECT $1::int AS one","params":["1"]}';
    const headers = ['neon-raw-text-output: true', 'neon-array-mode: true', `content-length: ${body.length}`];
    this.#request =
      `POST /sql HTTP/1.1\r\nhost: ${host}\r\nneon-connection-string: ${connectionString}\r\n` +
      `${headers.join('\r\n')}\r\n\r\n${body}`;
    this.#socket = connect({ host, port, noDelay: true });
    this.#socket.setEncoding('latin1').on('data', (chunk: string) => this.#take(chunk));
  }

  async ask(): Promise<void> {
    const answer = await new Promise<string>((resolve) => {
      this.#answered = resolve;
      this.#socket.write(this.#request);
    });
    if (!answer.startsWith('HTTP/1.1 200 ')) throw new Error(answer);
  }

  close(): void {
    this.#socket.destroy();
  }

  #take(chunk: string): void {
    this.#answer += chunk;
    const [head, length] = /^[^]*?\r\ncontent-length: (\d+)\r\n[^]*?\r\n\r\n/i.exec(this.#answer) ?? [];
    if (head === undefined || this.#answer.length < head.length + Number(length)) return;
    this.#answered?.(this.#answer);
    this.#answer = '';
  }
}
