/** Runs the statements of a schema change in the target, with the privileges that a schema-only copy uses. */
import type { Client } from 'pg';
import type { ChangedPages } from '../../api/row-comparison.ts';
import { IS_FOR_SUPERUSER, MAY_NEED_SUPERUSER } from '../../merge/core/dump-privileges.ts';
import { isRejection, rejectionOf, type Target } from '../core/sessions.ts';
import { RejectedWrite } from '../core/rejected-write.ts';
import { creationOf, type Entry, labelOf } from './dump-entries.ts';
import type { SchemaChange } from './schema-change.ts';

const ENTRIES_PER_TRANSACTION = 100;
/** Selects the catalogs that a schema dump reads. */
const CATALOGS = `SELECT oid::regclass::text AS name, substr(pg_relation_filepath(oid), length('base/') + 1) AS file
  FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared
    AND relname NOT IN ('pg_statistic', 'pg_statistic_ext_data', 'pg_largeobject', 'pg_largeobject_metadata')`;

/**
 * Returns true if the schema may differ between two states of the source. It compares the row versions in the system
 * catalogs that were written, so VACUUM and temporary tables do not count.
 */
export async function mayHaveChangedSchema(base: Client, source: Client, changed: ChangedPages): Promise<boolean> {
  const { rows } = await source.query<{ name: string; file: string }>(CATALOGS);
  const versions = rows
    .filter(({ file }) => changed.files.has(file))
    .map(({ name }) => `(SELECT sum(hashtextextended(concat(ctid, xmin), 0)) FROM ${name})`);
  if (versions.length === 0) return false;
  const text = `SELECT ARRAY[${versions.join(', ')}]::text AS versions`;
  const [was, is] = await Promise.all([base, source].map((client) => client.query<{ versions: string }>(text)));
  return was!.rows[0]!.versions !== is!.rows[0]!.versions;
}

export async function removeEntries(target: Target, { removals }: SchemaChange): Promise<void> {
  for (const { entry, sql } of removals) {
    // Drop as the superuser. That is safe because DROP runs no user code, and needed because the user may not own the
    // object.
    await (await target.as('platform')).query(sql).catch((error: unknown) => rejected(error, 'drop', entry));
  }
}

export async function createEntries(target: Target, entries: readonly Entry[]): Promise<void> {
  for (const [at, entry] of entries.entries()) {
    for (const sql of await creationOf(entry)) {
      await run(target, entry, sql).catch((error: unknown) => rejected(error, 'create', entry));
    }
    if (at % ENTRIES_PER_TRANSACTION === ENTRIES_PER_TRANSACTION - 1) await target.releaseLocks();
  }
}

async function run(target: Target, { kind }: Entry, sql: string): Promise<void> {
  // Building an index or validating a constraint calls user functions, which may rely on the search path.
  const mode = /^(?:INDEX|(?:CHECK )?CONSTRAINT)$/.test(kind) ? 'rows' : 'schema';
  const client = await target.as(IS_FOR_SUPERUSER.test(sql) ? 'platform' : mode);
  if (IS_FOR_SUPERUSER.test(sql) || !MAY_NEED_SUPERUSER.test(sql)) await client.query(sql);
  else if ((await rejectionOf(client, () => client.query(sql))) !== undefined) {
    await (await target.as('guarded')).query(sql);
  }
}

function rejected(error: unknown, verb: string, entry: Entry): never {
  throw isRejection(error) ? new RejectedWrite(`${verb} ${labelOf(entry)}`, error) : error;
}
