import { Client } from 'pg';

/** Runs the statements on a new connection, and returns the first column of the last result. */
export async function column(url: string, text: string): Promise<unknown[]> {
  const client = new Client(url);
  await client.connect();
  try {
    const results = [await client.query<unknown[]>({ text, rowMode: 'array' })].flat();
    return results.at(-1)!.rows.map(([value]) => value);
  } finally {
    await client.end();
  }
}
