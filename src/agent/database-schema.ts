/**
 * Dumps a database's schema as SQL with Strata's bundled pg_dump. The output is the same on every machine, so two
 * schemas can be compared line by line.
 */
import assert from 'node:assert/strict';
import { Readable } from 'node:stream';
import type { Client } from 'pg';
import { BUNDLED } from '../pg-tools/pg-dump/programs.ts';
import { runPgDump } from '../pg-tools/pg-dump/pg-dump.ts';
import { readScript } from '../pg-tools/restore/sql-script.ts';
import type { Compute } from '../compute/compute.ts';
import { withoutSecrets } from '../merge/diff/dumped-secrets.ts';

/**
 * The `\restrict` and `\unrestrict` lines of pg_dump's output, which make psql reject meta-commands between them. They
 * are not SQL. Their key is normally random, but these dumps fix it as `schema` with `--restrict-key`.
 */
const RESTRICT = '\\restrict schema\n\n';
const UNRESTRICT = '\\unrestrict schema\n\n';

/**
 * Dumps a database's schema with pg_dump, in the database's own encoding. Passwords in objects' options are not
 * redacted. Subscriptions are omitted.
 */
export function dumpSchema(compute: Compute, database: string, signal?: AbortSignal): AsyncGenerator<Buffer> {
  return runPgDump({
    program: BUNDLED,
    options: ['--schema-only', '--restrict-key=schema', '--no-subscriptions'],
    session: { database, open: () => compute.openSession(database), environment: {}, editQuery: limitingLockWaits },
    ...(signal && { signal }),
  });
}

/** Dumps the schema and the data. Subscriptions are disabled, and money values use the C locale. */
export function dumpDatabase(compute: Compute, database: string): AsyncGenerator<Buffer> {
  const open = async (): Promise<Client> => {
    const client = await compute.openSession(database);
    await client.query(`SET lc_monetary = 'C'`);
    return client;
  };
  return runPgDump({
    program: BUNDLED,
    options: ['--restrict-key=schema'],
    session: { database, open, environment: {} },
  });
}

/** Returns the schema for display. Passwords are redacted, because read-only API keys can fetch it too. */
export async function readSchema(compute: Compute, database: string, signal?: AbortSignal): Promise<string> {
  const chunks: Buffer[] = [];
  for await (const chunk of dumpSchema(compute, database, signal)) chunks.push(chunk);
  const text = (await redact(chunks)).toString().replace(RESTRICT, '');
  return text.endsWith(UNRESTRICT) ? text.slice(0, -UNRESTRICT.length) : text;
}

/** pg_dump turns off the lock timeout, but a prepared transaction can hold a lock forever. */
function limitingLockWaits(sql: string): string {
  return sql === 'SET lock_timeout = 0' ? `SET lock_timeout = '20s'` : sql;
}

/**
 * Removes passwords from a schema dump. Each statement is redacted separately, so that similar text inside a function
 * body is not changed.
 */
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
