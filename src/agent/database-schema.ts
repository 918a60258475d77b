/** The schema of a database as SQL, by the pg_dump that Strata brings: on every machine the same, so that two schemas can be compared line by line. */
import assert from 'node:assert/strict';
import { Readable } from 'node:stream';
import type { Client } from 'pg';
import { OWN } from '../pg-tools/pg-dump/programs.ts';
import { runPgDump } from '../pg-tools/pg-dump/pg-dump.ts';
import { readScript } from '../pg-tools/restore/sql-script.ts';
import type { Compute } from '../compute/compute.ts';
import { withoutSecrets } from '../merge/diff/dumped-secrets.ts';

/** With these pg_dump has psql refuse its own commands in between. They are no SQL, and the word would be another one each time. */
const RESTRICT = '\\restrict schema\n\n';
const UNRESTRICT = '\\unrestrict schema\n\n';

/** In the database's encoding, with the passwords in options, and without subscriptions. */
export function dumpSchema(compute: Compute, database: string, signal?: AbortSignal): AsyncGenerator<Buffer> {
  return runPgDump({
    program: OWN,
    options: ['--schema-only', '--restrict-key=schema', '--no-subscriptions'],
    session: { database, open: () => compute.openSession(database), environment: {} },
    ...(signal && { signal }),
  });
}

/** Everything in the database. Subscriptions are disabled, and amounts of money are in the C locale. */
export function dumpDatabase(compute: Compute, database: string): AsyncGenerator<Buffer> {
  const open = async (): Promise<Client> => {
    const client = await compute.openSession(database);
    await client.query(`SET lc_monetary = 'C'`);
    return client;
  };
  return runPgDump({ program: OWN, options: ['--restrict-key=schema'], session: { database, open, environment: {} } });
}

/** To be shown: a key that only reads gets it too, so it has no passwords. */
export async function readSchema(compute: Compute, database: string, signal?: AbortSignal): Promise<string> {
  const chunks: Buffer[] = [];
  for await (const chunk of dumpSchema(compute, database, signal)) chunks.push(chunk);
  const text = (await redact(chunks)).toString().replace(RESTRICT, '');
  return text.endsWith(UNRESTRICT) ? text.slice(0, -UNRESTRICT.length) : text;
}

/** Statement by statement: the body of a function may look like anything, and stays. */
async function redact(chunks: readonly Buffer[]): Promise<Buffer> {
  const parts: Buffer[] = [];
  let rest = Buffer.concat(chunks);
  for await (const item of readScript(Readable.from(chunks))) {
    if (item.kind !== 'statement') continue;
    const at = rest.indexOf(item.sql);
    assert(at >= 0, 'statements are as the dump has them');
    parts.push(rest.subarray(0, at), Buffer.from(withoutSecrets(item.sql.toString())));
    rest = rest.subarray(at + item.sql.length);
  }
  return Buffer.concat([...parts, rest]);
}
