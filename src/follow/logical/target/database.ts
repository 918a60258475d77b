/** Gives the branch's empty database the encoding, locale and comment of the source's, before the first copy. */
import type { Client } from 'pg';
import { FOLLOW_STATE, hasFollowState } from '../../../api/follow/state-table.ts';
import { createFollowState } from '../../../compute/admin/follow-state.ts';
import { recreateLike, textDifferences } from '../../../pg-tools/database-locale.ts';
import { type DatabaseProperties, differentStatements, propertiesOf } from '../../../pg-tools/database-properties.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import { isRejection, type Target } from './session.ts';

const NEW_DATABASE = 'strata_follow_new';
const FORM = ['encoding', 'provider', 'collate', 'ctype', 'locale', 'icuRules'] as const;
/** The key under which the state table has the notes on the database. */
export const DATABASE_NOTES = 'database';

/** Stored notes on settings are obsolete, because each start compares the settings. */
export function readDatabaseNotes(json: string): string[] {
  return (JSON.parse(json) as string[]).filter((note) => !note.startsWith("could not copy the database's setting"));
}

export function isPrepared(target: Target): Promise<boolean> {
  return visit(target, target.database, hasFollowState);
}

export async function prepareDatabase(target: Target, source: DatabaseProperties): Promise<void> {
  const found = await visit(target, target.database, propertiesOf);
  const made = FORM.every((field) => found[field] === source[field]) ? found : await replaceDatabase(target, source);
  const notes = textDifferences(source, made);
  await visit(target, target.database, async (client) => {
    // The template lacks the locales that were installed after it was built. If the machine cannot list its locales,
    // the first table that needs one reports it.
    await client.query(`SELECT pg_import_system_collations('pg_catalog')`).catch(() => {});
    for (const { kind, sql } of differentStatements(source, made, target.database)) {
      if (kind !== 'COMMENT') continue;
      await client.query('BEGIN');
      await target.actAs(client, quoteName(target.ownerName));
      await client.query(sql).catch((error: unknown) => {
        if (!isRejection(error)) throw error;
        notes.push(`could not copy the database's comment: ${error.message}`);
      });
      await client.query('COMMIT');
    }
    await client.query('BEGIN');
    await createFollowState(client);
    await client.query(`INSERT INTO ${FOLLOW_STATE} VALUES ($1, $2)`, [DATABASE_NOTES, JSON.stringify(notes)]);
    await client.query('COMMIT');
  });
}

/**
 * Recreates the branch's database with the source's encoding and locale. The new database is created under a temporary
 * name and then renamed, so that a crash never leaves the branch without a database.
 */
async function replaceDatabase(target: Target, source: DatabaseProperties): Promise<DatabaseProperties> {
  const name = quoteName(target.database);
  const connect = <T>(database: string, use: (client: Client) => Promise<T>) => visit(target, database, use);
  return connect('postgres', async (admin) => {
    const old = 'strata_follow_old';
    for (const each of [old, NEW_DATABASE]) await admin.query(`DROP DATABASE IF EXISTS ${each} WITH (FORCE)`);
    await admin.query(`CREATE DATABASE ${NEW_DATABASE} TEMPLATE template0`);
    const made = await recreateLike(source, { name: NEW_DATABASE, connect });
    await admin.query('SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = $1', [target.database]);
    await admin.query(`ALTER DATABASE ${name} RENAME TO ${old}; ALTER DATABASE ${NEW_DATABASE} RENAME TO ${name};
      ALTER DATABASE ${name} OWNER TO ${quoteName(target.ownerName)}`);
    await admin.query(`DROP DATABASE ${old} WITH (FORCE)`);
    return made;
  });
}

async function visit<T>(target: Target, database: string, use: (client: Client) => Promise<T>): Promise<T> {
  const client = await target.connect(database);
  return use(client).finally(() => client.end());
}
