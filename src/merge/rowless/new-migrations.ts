/** Names the migrations that a merge would record in its target, as applied or as reverted. */
import type { Client } from 'pg';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { readCells, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import { toolTableOf } from '../rows/migration-tools.ts';
import type { SourceTable } from './source-tables.ts';

export async function newMigrations(
  sides: MergedSides,
  tables: Pick<SourceTable, 'base' | 'theirs' | 'ours'>,
  role: MergeRole | undefined,
): Promise<string[]> {
  const tool = toolTableOf(tables.theirs)!;
  const column = tool.isCurrentVersion ? 'version' : tool.migration;
  if (column === undefined) return [];
  const has = (name: string): boolean => tool.columns.includes(name);
  const name = has('app') ? `concat(app, '.', name)` : quoteName(column);
  // Prisma, Flyway and golang-migrate also record attempts that failed.
  const isDone = has('finished_at')
    ? 'finished_at IS NOT NULL'
    : has('success')
      ? 'success'
      : has('dirty')
        ? 'NOT dirty'
        : 'true';
  const version = has('checksum') ? 'checksum' : 'NULL';
  const read = async (client: Client, table: Table | undefined): Promise<Map<string, string>> => {
    if (table === undefined || toolTableOf(table) !== tool) return new Map();
    const text = `SELECT ${name}, ${version} FROM ${ownRows(table)} WHERE ${isDone} ORDER BY 1`;
    const rows = await readCells(client, text);
    return new Map(rows.map(([name, checksum]) => [`${name} ${checksum}`, name!]));
  };
  const [base, theirs] = await Promise.all([read(sides.base, tables.base), read(sides.theirs, tables.theirs)]);
  if (tables.ours !== undefined) await role?.actAsOwnerOf(tables.ours);
  const ours = await read(sides.ours, tables.ours);
  await role?.actAsMergeRole();
  const applied = [...theirs].flatMap(([key, each]) => (base.has(key) || ours.has(key) ? [] : each));
  // Alembic and golang-migrate replace the previous version with the new one.
  if (applied.length > 0 && (tool.isCurrentVersion || has('version_num'))) return applied;
  const reverted = [...base].filter(([key]) => !theirs.has(key) && ours.has(key));
  return [...applied, ...reverted.map(([, name]) => `${name} (reverted)`)];
}
