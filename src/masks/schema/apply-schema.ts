/** Runs the statements of a schema change in the target, with the privileges that a schema-only copy uses. */
import type { Client } from 'pg';
import type { ChangedPages } from '../../api/row-comparison.ts';
import { IS_FOR_SUPERUSER, MAY_NEED_SUPERUSER } from '../../merge/core/dump-privileges.ts';
import { type Table, tablesQuery } from '../../pg-tools/schema/catalog.ts';
import { outlineOf } from '../../pg-tools/schema/table-changes.ts';
import { list } from '../../postgres/catalog/query.ts';
import type { CopyJournal } from '../core/copy-journal.ts';
import { isRejection, NeedsCopy, rejectionOf, type Target } from '../core/sessions.ts';
import { RejectedWrite } from '../core/rejected-write.ts';
import { type Entry, labelOf, majorOf, RELATIONS } from './dump-entries.ts';
import type { SchemaChange, Step } from './schema-change.ts';

const ENTRIES_PER_TRANSACTION = 100;
const TRANSACTION_MS = 1000;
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
  for (const { entry, statements } of removals) {
    for (const sql of statements) {
      // Drop as the superuser, because the user may not own the object. DROP runs no user code, but DETACH can.
      const client = await target.as(entry.kind === 'TABLE ATTACH' ? 'schema' : 'platform');
      await client.query(sql).catch((error: unknown) => rejected(error, 'drop', entry));
    }
  }
}

/** `checksRows` is true if every step may evaluate expressions on rows. */
export async function runSteps(target: Target, steps: readonly Step[], checksRows = false): Promise<void> {
  for (const { entry, statements } of steps) {
    for (const sql of statements) {
      await run(target, entry, sql, checksRows).catch((error: unknown) => rejected(error, 'create', entry));
    }
  }
}

/** Runs the steps of a full copy that the journal does not have under `key`, in short transactions. */
export async function runRecordedSteps(
  target: Target,
  journal: CopyJournal,
  key: readonly string[],
  steps: readonly Step[],
  checksRows = false,
): Promise<void> {
  let end = Math.max(0, ...journal.finished(key).map((piece) => piece.end));
  while (end < steps.length) {
    const [start, untilMs] = [end, performance.now() + TRANSACTION_MS];
    const last = Math.min(steps.length, start + ENTRIES_PER_TRANSACTION);
    do await runSteps(target, [steps[end++]!], checksRows);
    while (end < last && performance.now() < untilMs);
    await journal.commit(target, key, { start, end });
  }
}

/** Reads the altered tables back from the target, and compares them with the source's. */
export async function verifyTables(target: Target, { altered }: SchemaChange): Promise<void> {
  // Ignore defaults, because Postgres does not store one that was masked to NULL.
  const outline = (table: Table): string =>
    outlineOf({ ...table, columns: table.columns.map((column) => ({ ...column, default: null })) });
  const wanted = new Map(altered.flatMap(({ table }) => (table ? [[table.name, outline(table)]] : [])));
  if (wanted.size === 0) return;
  const client = await target.as('schema');
  const query = tablesQuery(`(SELECT * FROM ${RELATIONS} c WHERE oid = ANY ($1::regclass[]))`, await majorOf(client));
  const { rows } = await client.query<{ found: Table[] }>(`SELECT ${list(query)} AS found`, [[...wanted.keys()]]);
  const wrong = rows[0]!.found.find((table) => wanted.get(table.name) !== outline(table));
  if (wrong !== undefined) throw new NeedsCopy(`table ${wrong.name} differs from the source's after it was altered`);
}

async function run(target: Target, { kind }: Entry, sql: string, checksRows: boolean): Promise<void> {
  // Building an index or validating a constraint calls user functions, which may rely on the source's settings.
  const mode = checksRows || /^(?:INDEX|(?:CHECK )?CONSTRAINT)$/.test(kind) ? 'rows' : 'schema';
  const client = await target.as(IS_FOR_SUPERUSER.test(sql) ? 'platform' : mode);
  if (IS_FOR_SUPERUSER.test(sql) || !MAY_NEED_SUPERUSER.test(sql)) await client.query(sql);
  else if ((await rejectionOf(client, () => client.query(sql))) !== undefined) {
    await (await target.as('guarded')).query(sql);
  }
}

function rejected(error: unknown, verb: string, entry: Entry): never {
  throw isRejection(error) ? new RejectedWrite(`${verb} ${labelOf(entry)}`, error) : error;
}
