/** The steps of adoption that give a physical copy what its source's WAL lacks, and undo a cutover's lockouts. */
import { type Client, DatabaseError } from 'pg';
import { ACCESS, type Access, undoLockouts } from '../api/follow/access.ts';
import type { SequenceValue, SourceState } from '../api/follow/source-state.ts';
import { settableNames } from '../api/settings/settable-names.ts';
import { quoteName, settingStatement } from '../postgres/sql-text.ts';
import { ADMIN_ROLE, type Settings } from './process/settings.ts';
import { ADMIN_DATABASE } from './admin/admin.ts';
import type { AdoptOptions } from './admin/adoption.ts';
import { rebuildForCollations } from './rebuild/outdated-indexes.ts';

/** The platform's own queries rely on the defaults of these. */
const KEPT_FOR_PLATFORM = /_timeout$|style$|^(?:extra_float_digits|bytea_output|standard_conforming_strings)$/;
const WITHOUT_OWN_VALUE = `SELECT datname FROM pg_database d WHERE datname <> 'template0' AND datconnlimit <> -2
  AND NOT EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS config
    WHERE setrole = 0 AND setdatabase IN (0, d.oid) AND starts_with(lower(config), $1 || '='))`;

/** The values that a copy's sequence skips, because the source may have used more since it was read. */
const SEQUENCE_MARGIN = 100_000;
/** Skips at most a tenth of the remaining values. The limits can differ in a branch of an earlier time. */
const SET_SEQUENCE = `SELECT setval(seqrelid, (last + seqincrement * least($4, div(remaining, 10)))::int8, $3)
  FROM pg_sequence, least(greatest($2::numeric, seqmin), seqmax) AS last,
    div(CASE WHEN seqincrement > 0 THEN seqmax ELSE seqmin END - last, seqincrement) AS remaining
  WHERE seqrelid = $1`;

export function sourceSteps(
  { settings = {}, sequences = [], accessAtCutover, rebuildsIndexes }: SourceState,
  owner: string,
  isCopy: boolean,
): Pick<AdoptOptions, 'configure' | 'configureDatabase'> {
  const settable = new Set<string>();
  const allow = async (client: Client, names: readonly string[]): Promise<void> => {
    const open = names.filter((name) => !settable.has(name));
    for (const name of await settableNames(client, open, owner)) settable.add(name);
  };
  const custom = Object.keys(settings).filter((name) => name.includes('.'));
  return {
    configureDatabase: async (client, database) => {
      // Only a database that has an extension knows who may change its settings.
      await allow(client, custom);
      for (const each of sequences) if (each.database === database) await restoreSequence(client, each, isCopy);
      return rebuildsIndexes ? rebuildForCollations(client, database) : [];
    },
    configure: async (client) => {
      if (accessAtCutover !== undefined && !isCopy) {
        const { rows } = await client.query<{ access: Access }>(`SELECT ${ACCESS} AS access`);
        // This host's clock cannot tell what has expired in the source, so each earlier VALID UNTIL is undone.
        const roles = rows[0]!.access.roles.map((role) => ({ ...role, isExpired: true }));
        await client.query(undoLockouts(accessAtCutover, { ...rows[0]!.access, roles }).join(' '));
      }
      await allow(client, Object.keys(settings));
      return storeSettings(client, settings, settable);
    },
  };
}

/** The sequence becomes logged, because it would restart with each new compute. */
async function restoreSequence(client: Client, { oid, last, isCalled }: SequenceValue, isCopy: boolean) {
  const find = 'SELECT seqrelid::regclass::text AS name FROM pg_sequence WHERE seqrelid = $1';
  const [found] = (await client.query<{ name: string }>(find, [oid])).rows;
  if (found === undefined) return;
  await client.query(`ALTER SEQUENCE ${found.name} SET LOGGED`);
  if (last !== undefined) await client.query(SET_SEQUENCE, [oid, last, isCalled, isCopy ? SEQUENCE_MARGIN : 0]);
}

/** Returns notes on the settings that this Postgres rejects, or that are not settable. */
async function storeSettings(client: Client, settings: Settings, settable: ReadonlySet<string>): Promise<string[]> {
  const notes: string[] = [];
  for (const [name, value] of Object.entries(settings)) {
    const reason = settable.has(name) ? await store(client, name, value) : "the project's role cannot set it";
    if (reason !== undefined) notes.push(`the branch lacks the source's setting ${name}: ${reason}`);
  }
  return notes;
}

async function store(client: Client, name: string, value: string): Promise<string | undefined> {
  const { rows } = await client.query<{ datname: string }>(WITHOUT_OWN_VALUE, [name]);
  const statements = rows.map(({ datname }) => settingStatement(`DATABASE ${quoteName(datname)}`, `${name}=${value}`));
  if (KEPT_FOR_PLATFORM.test(name)) {
    const own = await client.query<{ config: string }>(
      `SELECT name || '=' || boot_val AS config FROM pg_settings WHERE lower(name) = $1`,
      [name],
    );
    const platform = `ROLE ${ADMIN_ROLE} IN DATABASE ${ADMIN_DATABASE}`;
    statements.push(...own.rows.map(({ config }) => settingStatement(platform, config)));
  }
  try {
    await client.query(statements.map(({ sql }) => sql).join('; '));
    return undefined;
  } catch (error) {
    if (error instanceof DatabaseError && /^(?:22|42|0A)/.test(error.code ?? '')) return error.message;
    throw error;
  }
}
