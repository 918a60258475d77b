/**
 * Guard SQL for a patch, the script that makes one branch's rows match another's (control/diff/row-patch.ts). The
 * guards prevent the script from changing any rows besides those that it lists. A repair script uses the constraint
 * check too.
 *
 * The script already includes the effects that triggers, rules and foreign key actions had in the source branch. If its
 * tables have any of these, it sets `session_replication_role` to `replica`, as a merge does. Postgres then enforces
 * neither foreign keys nor deferrable constraints, so the script checks them itself. Both steps use the catalogs of the
 * database on which the script runs.
 *
 * `tables` lists the tables that the script writes, as quoted SQL names.
 */
import { equalityOf, operatorNamed } from '../../postgres/operators.ts';
import { arrayLiteral, literal } from '../../postgres/sql-text.ts';

/**
 * Returns the SQL that a patch script runs first. It disables triggers, rules and foreign key actions if the script's
 * tables have any, and fails if the role cannot do that. Foreign keys that reference a primary key do not count,
 * because the script orders its row changes so that their actions fire only for later rows (see `withoutCascades()`).
 *
 * No order serves if tables in `deletedLast` reference each other and a delete sets the references to null.
 */
export function withoutEffects(tables: readonly string[], deletedLast: readonly string[]): string {
  // The patch script uses READ COMMITTED, because its final constraint check must see everything committed before the
  // check takes its lock.
  return (
    'SET TRANSACTION ISOLATION LEVEL READ COMMITTED;\n' +
    block(`${declared(tables)} last regclass[] = ${arrayLiteral(deletedLast)};
  has_effects bool = EXISTS (SELECT FROM pg_trigger
      WHERE ${isWritten('tgrelid')} AND tgenabled = 'O' AND NOT tgisinternal)
    OR EXISTS (SELECT FROM pg_constraint JOIN pg_index ON indexrelid = conindid
      WHERE contype = 'f' AND ${isWritten('confrelid')} AND NOT indisprimary AND ${HAS_ACTION})
    OR EXISTS (SELECT FROM pg_rewrite WHERE ${isWritten('ev_class')});
BEGIN
  IF has_effects OR EXISTS (SELECT FROM pg_constraint
    WHERE confdeltype IN ('n', 'd') AND ARRAY[conrelid, confrelid]::regclass[] <@ last) THEN
    SET LOCAL session_replication_role = replica;
  END IF;
EXCEPTION WHEN insufficient_privilege THEN
  IF has_effects THEN
    RAISE insufficient_privilege USING MESSAGE = '${EFFECTS_ERROR}',
      HINT = 'Use the role of a project owner, or run GRANT SET ON PARAMETER session_replication_role.';
  END IF;
END`)
  );
}

/**
 * Returns the SQL to run before and after a script's deletes. `deleted` has their number for each table. The second
 * part fails if the action of a foreign key has changed further rows, which the transaction's statistics show.
 */
export function withoutCascades(deleted: ReadonlyMap<string, number>): [before: string, after: string] {
  const tables = [...deleted.keys()];
  const counts = `SELECT child, sum(pg_stat_get_xact_tuples_deleted(part) + pg_stat_get_xact_tuples_updated(part)) AS n
    FROM (SELECT DISTINCT COALESCE(pg_partition_root(conrelid), conrelid) AS child FROM pg_constraint
        WHERE ${HAS_DELETE_ACTION} AND ${isWritten('confrelid')}) AS children,
      LATERAL (SELECT child UNION SELECT relid FROM pg_partition_tree(child)) AS parts (part)
    GROUP BY child`;
  const before = `${declared(tables)}
BEGIN
  PERFORM set_config('strata_patch.changed_' || child::oid, n::text, true) FROM (${counts}) AS counts;
  IF FOUND AND NOT current_setting('track_counts')::bool THEN
    RAISE 'the patch needs track_counts to check the actions of foreign keys, so nothing was changed';
  END IF;
END`;
  const after = `${declared(tables)} listed int8[] = '{${[...deleted.values()].join()}}'; other regclass;
BEGIN
  SELECT child INTO other FROM (${counts}) AS counts
    WHERE n > current_setting('strata_patch.changed_' || child::oid)::int8
      + COALESCE(listed[array_position(written, child)], 0);
  IF FOUND THEN
    RAISE USING MESSAGE = format('${CASCADE_ERROR}', other),
      HINT = 'Generate the patch again for all tables, or first apply the patch of that table.';
  END IF;
END`;
  return [block(before), block(after)];
}

/**
 * Returns a query that fails by a cast if a delete from the table can run the action of a foreign key. It replaces
 * `withoutCascades()` in a sharded database, whose router runs no DO block.
 */
export function cascadesRejected(table: string): string {
  const message = literal(
    `a patch cannot delete rows of ${table} in a sharded database, because this foreign key could change other rows: `,
  );
  return `SELECT (${message} || conname)::boolean AS cascades FROM pg_catalog.pg_constraint
  WHERE ${HAS_DELETE_ACTION} AND confrelid = ${literal(table)}::regclass;\n`;
}

/**
 * Returns SQL that stores the values which already violate each NOT VALID foreign key. If it runs before the first row
 * change, `constraintsChecked()` checks those keys too, and accepts only these values.
 */
export function orphansNoted(tables: readonly string[]): string {
  return block(`${declared(tables)} rule record; orphans text;
BEGIN
  IF current_setting('session_replication_role') <> 'replica' THEN RETURN; END IF;
  FOR rule IN ${foreignKeys('NOT convalidated')}
  LOOP
    EXECUTE format('SELECT ARRAY(%s GROUP BY 1)::text', rule.breaking) INTO orphans;
    PERFORM set_config(rule.setting, orphans, true);
  END LOOP;
END`);
}

/**
 * Returns the SQL that a patch script runs after its last row change, to check foreign keys and deferrable constraints.
 * The check locks the tables against writes until the script commits.
 */
export function constraintsChecked(tables: readonly string[]): string {
  return block(`${declared(tables)} rule record; is_broken bool;
BEGIN
  IF current_setting('session_replication_role') <> 'replica' THEN RETURN; END IF;
  SET LOCAL row_security = off;
  FOR rule IN ${foreignKeys(`(convalidated OR current_setting(${ORPHANS_SETTING}, true) <> '')`)}
    UNION ALL ${DEFERRABLE}
  LOOP
    EXECUTE format('LOCK %s IN SHARE MODE', rule.locked);
    EXECUTE format(CASE WHEN rule.setting IS NULL THEN 'SELECT EXISTS (%s)'
      ELSE 'SELECT EXISTS (%s EXCEPT SELECT unnest(current_setting(%L)::text[]))' END,
      rule.breaking, rule.setting) INTO is_broken;
    IF is_broken THEN
      RAISE integrity_constraint_violation USING MESSAGE = format('${VIOLATION}', rule.conname);
    END IF;
  END LOOP;
END`);
}

/** Wraps a statement in a block that fails unless the statement processes `count` rows of the table. */
export function counted(table: Readonly<Record<'schema' | 'name', string>>, statement: string, count: number): string {
  const message = `rows of ${table.schema}.${table.name} are no longer as expected, so nothing was changed`;
  return block(`#variable_conflict use_column
DECLARE " count" int8;
BEGIN
  ${statement};
  GET DIAGNOSTICS " count" = ROW_COUNT;
  IF " count" <> ${count} THEN
    RAISE USING MESSAGE = ${literal(message)}, HINT = 'Unless this script has already run, write it again.';
  END IF;
END`);
}

const HAS_ACTION = `concat(confupdtype, confdeltype) ~ '[cnd]'`;
const HAS_DELETE_ACTION = `confdeltype IN ('c', 'n', 'd')`;
const EFFECTS_ERROR = 'this role cannot disable triggers and foreign key actions, so nothing was changed';
const CASCADE_ERROR = 'a foreign key would change rows of %s that the patch does not list, so nothing was changed';
const VIOLATION =
  'the patch would violate constraint %I, so nothing was changed: generate the patch again, or use a merge';

const declared = (tables: readonly string[]): string => `DECLARE written regclass[] = ${arrayLiteral(tables)};`;

const isWritten = (oid: string): string => `COALESCE(pg_partition_root(${oid}), ${oid}) = ANY (written)`;

const ownRowsOf = (oid: string): string =>
  `(SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || oid::regclass FROM pg_class WHERE oid = ${oid})`;

const ORPHANS_SETTING = `'strata_patch.orphans_' || k.oid`;
const ORPHANS = 'SELECT ROW(%s)::text FROM %s c WHERE (%s) AND NOT EXISTS (SELECT FROM %s p WHERE %s %s)';
const MATCH_CONNECTIVE = `CASE confmatchtype WHEN 'f' THEN ' OR ' ELSE ' AND ' END`;
const KEY_OPERATOR = operatorNamed('conpfeqop[place]');
const IS_PERIOD = `to_json(k) ->> 'conperiod' = 'true' AND place = cardinality(conkey)`;
const ARE_PAIRED =
  '(c.attrelid, c.attnum, p.attrelid, p.attnum) = (conrelid, conkey[place], confrelid, confkey[place])';

/**
 * SQL that generates a violation check for each foreign key of the written tables. For a temporal foreign key (PERIOD),
 * the check requires that the referenced rows' ranges together cover the referencing row's range.
 */
const foreignKeys = (condition: string): string => `SELECT conname, child || ', ' || parent AS locked,
      format('${ORPHANS}', cells, child, refers, parent, matches, covers) AS breaking,
      CASE WHEN NOT convalidated THEN ${ORPHANS_SETTING} END AS setting
    FROM pg_constraint k, LATERAL (
      SELECT ${ownRowsOf('conrelid')} AS child,
        ${ownRowsOf('confrelid')} AS parent,
        string_agg(format('c.%I', c.attname), ', ' ORDER BY place) AS cells,
        string_agg(format('c.%I IS NOT NULL', c.attname), ${MATCH_CONNECTIVE}) AS refers,
        string_agg(format('p.%I %s c.%I', p.attname, ${KEY_OPERATOR}, c.attname), ' AND ') AS matches,
        min(format('HAVING c.%I <@ range_agg(p.%I)', c.attname, p.attname)) FILTER (WHERE ${IS_PERIOD}) AS covers
      FROM generate_subscripts(conkey, 1) AS place, pg_attribute c, pg_attribute p
      WHERE ${ARE_PAIRED}) AS parts
    WHERE contype = 'f' AND ${condition}
      AND conparentid = 0 AND to_json(k) ->> 'conenforced' IS DISTINCT FROM 'false'
      AND (${isWritten('conrelid')} OR ${isWritten('confrelid')})`;

const PREDICATE = `COALESCE(pg_get_expr(indpred, indrelid), 'true')`;
/** A repair script also runs on Postgres 13 and 14, which lack this column. */
const NULLS_ARE_EQUAL = `to_json(pg_index) ->> 'indnullsnotdistinct' IS NOT DISTINCT FROM 'true'`;
const INDEX_OPERATOR = operatorNamed(`COALESCE(conexclop[place], ${equalityOf('indclass[place - 1]')})`);

const DEFERRABLE = `SELECT conname, own,
      format('SELECT FROM (%s) a, (%1$s) b WHERE (a.tableoid, a.ctid) <> (b.tableoid, b.ctid) AND %s',
        format('SELECT tableoid, ctid, %s FROM %s WHERE %s', cells, own, ${PREDICATE}), excludes), NULL
    FROM pg_constraint JOIN pg_index ON indexrelid = conindid, LATERAL (
      SELECT ${ownRowsOf('conrelid')} AS own,
        string_agg(format('%s AS v%s', pg_get_indexdef(indexrelid, place, true), place), ', ') AS cells,
        string_agg(format('(a.v%s %s b.v%1$s OR %3$L AND a.v%1$s IS NULL AND b.v%1$s IS NULL)', place,
          ${INDEX_OPERATOR}, ${NULLS_ARE_EQUAL}), ' AND ') AS excludes
      FROM generate_series(1, indnkeyatts) AS place) AS parts
    WHERE contype IN ('p', 'u', 'x') AND condeferrable AND conparentid = 0 AND ${isWritten('conrelid')}`;

/** Wraps `body` in a DO block, with a dollar quote that does not occur in the body. */
export function block(body: string): string {
  let quote = '$patch$';
  while (body.includes(quote)) quote = `$_${quote.slice(1)}`;
  return `DO ${quote}\n${body} ${quote};\n`;
}
