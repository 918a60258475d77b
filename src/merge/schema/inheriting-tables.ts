/**
 * Corrects the statements for new tables with INHERITS. pg-delta knows only their first parent, and adds columns that
 * they already inherit.
 */
import type { Client } from 'pg';
import { pick, read, sql } from '../../postgres/catalog/query.ts';
import { COLUMN, columns, related, RELATION, relations } from '../../postgres/catalog/relations.ts';
import { quoteName } from '../../postgres/sql-text.ts';

const INHERITANCE = relations(
  {
    parents: related(RELATION.parents, RELATION.qualifiedName).all,
    /** The columns that the table inherits, and also declares itself. */
    redeclared: columns(
      {
        ...pick(COLUMN, 'name', 'isNotNull'),
        default: COLUMN.expression,
        type: sql<string>(`${COLUMN.type} || COALESCE(' COLLATE ' || NULLIF(a.attcollation, 0)::regcollation, '')`),
      },
      {
        where: `${COLUMN.isLocal} AND ${COLUMN.isInherited} AND NOT ${COLUMN.isGenerated} AND NOT ${COLUMN.isIdentity}`,
      },
    ).all,
  },
  { where: 'c.oid = to_regclass($1)' },
);

/**
 * Corrects the CREATE TABLE … INHERITS statements that pg-delta planned, so that they have all parent tables and the
 * inherited columns that the table also declares itself. Returns a map from each planned statement to its replacement.
 */
export async function inheritingStatements(theirs: Client, planned: readonly string[]): Promise<Map<string, string>> {
  const statements = new Map<string, string>();
  for (const sql of planned) {
    const [, head, table] = /^(CREATE (?:UNLOGGED )?TABLE (.+)) \(\) INHERITS /s.exec(sql) ?? [];
    if (head === undefined) continue;
    const [{ parents, redeclared } = { parents: [], redeclared: [] }] = await read(theirs, INHERITANCE, [table]);
    if (parents.length <= 1 && redeclared.length === 0) continue;
    const definitions = redeclared.map(({ name, type }) => `${quoteName(name)} ${type}`);
    statements.set(sql, `${head} (${definitions.join(', ')}) INHERITS (${parents.join(', ')})`);
    for (const column of redeclared) {
      const name = quoteName(column.name);
      const start = `ALTER TABLE ${table} ADD COLUMN ${name} `;
      const adding = planned.find((each) => each.startsWith(start));
      if (adding === undefined) continue;
      // The column is already inherited, so replace pg-delta's ADD COLUMN with ALTER COLUMN. Set the default only if
      // the ADD COLUMN had one. Otherwise a later statement sets it, once the objects that the default uses exist.
      const hasDefault = column.default !== null && adding.includes(' DEFAULT ', start.length);
      const changes = [hasDefault ? `SET DEFAULT ${column.default}` : 'DROP DEFAULT'];
      if (column.isNotNull) changes.push('SET NOT NULL');
      statements.set(
        adding,
        `ALTER TABLE ${table} ${changes.map((each) => `ALTER COLUMN ${name} ${each}`).join(', ')}`,
      );
    }
  }
  return statements;
}
