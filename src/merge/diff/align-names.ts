/**
 * Gives each object that the three databases share the same name and schema in all of them. An object that one side
 * renamed or moved since the base is renamed or moved in the others. Later steps can then match objects by name alone.
 *
 * Objects are identified by OID (counterparts.ts). All three sessions must be in read-write transactions.
 */
import { type Client, type DatabaseError, escapeLiteral } from 'pg';
import type { RowMerge } from '../../api/row-comparison.ts';
import { type Named, RENAMES } from '../scope/named.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { conflictMessage } from '../core/conflict-messages.ts';
import type { FoundConflict } from '../core/conflicts.ts';
import { pairNamed } from '../scope/counterparts.ts';
import { freeName, INDEXED, resolveNameCollisions, type Place } from './name-collisions.ts';
import { findReplaced, type Replaced } from './replaced-objects.ts';
import { readJson } from '../core/tables.ts';
import { inScope } from '../core/scope.ts';

export interface Lineage {
  /** True if the source descends from the base, so that their OIDs correspond. */
  readonly isBaseOfTheirs: boolean;
  /** True if the target descends from the base, so that their OIDs correspond. */
  readonly isBaseOfOurs: boolean;
  readonly counterparts: RowMerge['counterparts'];
  /**
   * If true, the merge preserves the target's object names, and renames the objects of the base and the source to
   * match.
   */
  readonly keepsOurs: boolean;
}

interface Rename {
  readonly object: Named;
  readonly to: string;
  /** The object's current schema, if the object is to be moved to another schema rather than renamed. */
  readonly fromSchema?: string;
}

const PARTS: ReadonlySet<string> = new Set([
  ...['column', 'constraint', 'trigger', 'policy', 'rule', 'label', 'attribute', 'check'],
]);
/**
 * The SQLSTATEs for a name in use: duplicate_schema, duplicate_table, duplicate_column, duplicate_object and
 * duplicate_function.
 */
const NAME_TAKEN = new Set(['42P06', '42P07', '42701', '42710', '42723']);

/**
 * Builds a SQL condition that matches only objects that a user created. It excludes built-in objects, members of
 * extensions and internal parts of other objects.
 */
const isUsers = (catalog: string, oid: string): string => `${oid} >= 16384 AND NOT EXISTS (
  SELECT FROM pg_depend d
  WHERE d.classid = '${catalog}'::regclass AND d.objid = ${oid} AND d.objsubid = 0 AND d.deptype IN ('e', 'i'))`;

const select = (kind: Named['kind'], id: string, parent: string, name: string, args = `''`): string =>
  `SELECT '${kind}' AS kind, ${id} AS id, ${parent} AS parent, ${name}::text AS name, ${args} AS args`;

/** Selects the IDs of temporary schemas, relations and types. */
const TEMPORARY = `WITH temporary AS (SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_temp_')
  SELECT 'n/' || oid FROM temporary
  UNION ALL SELECT 'c/' || oid FROM pg_class WHERE relpersistence = 't'
  UNION ALL SELECT 't/' || oid FROM pg_type WHERE typnamespace IN (TABLE temporary)`;

const NAMED = `SELECT json_build_object('kind', kind, 'id', id, 'parent', parent, 'name', name, 'args', args)::text
FROM (
  ${select('schema', `'n/' || n.oid`, `''`, 'n.nspname')}
    FROM pg_namespace n
    WHERE n.nspname = 'public' OR ${isUsers('pg_namespace', 'n.oid')} AND n.nspname !~ '^pg_'
  UNION ALL ${select('relation', `'c/' || c.oid`, `'n/' || c.relnamespace`, 'c.relname', 'c.relkind::text')}
    FROM pg_class c
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'i', 'I') AND c.relpersistence <> 't'
      AND ${isUsers('pg_class', 'c.oid')} AND c.relnamespace <> 'pg_toast'::regnamespace
  UNION ALL ${select(
    'type',
    `'t/' || t.oid`,
    `'n/' || t.typnamespace`,
    't.typname',
    `concat(t.typtype, format_type(NULLIF(t.typbasetype, 0), t.typtypmod))`,
  )}
    FROM pg_type t LEFT JOIN pg_class c ON c.oid = t.typrelid
    WHERE (t.typtype IN ('e', 'd', 'r') OR c.relkind = 'c') AND ${isUsers('pg_type', 't.oid')}
  UNION ALL ${select(
    'routine',
    `'p/' || p.oid`,
    `'n/' || p.pronamespace`,
    'p.proname',
    'oidvectortypes(p.proargtypes)',
  )}
    FROM pg_proc p WHERE ${isUsers('pg_proc', 'p.oid')}
  UNION ALL ${select('column', `'c/' || c.oid || '/' || a.attnum`, `'c/' || c.oid`, 'a.attname')}
    FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid
    WHERE c.relkind IN ('r', 'p', 'f') AND c.relpersistence <> 't' AND a.attnum > 0 AND NOT a.attisdropped
      AND a.attinhcount = 0 AND c.reloftype = 0 AND ${isUsers('pg_class', 'c.oid')}
  UNION ALL ${select(
    'constraint',
    `'k/' || k.oid`,
    `'c/' || k.conrelid`,
    'k.conname',
    `CASE WHEN k.contype IN ('c', 'f') THEN '' ELSE '${INDEXED}' END`,
  )}
    FROM pg_constraint k
    WHERE k.conrelid >= 16384 AND k.contype IN ('p', 'u', 'f', 'c', 'x') AND k.conparentid = 0 AND k.coninhcount = 0
  UNION ALL ${select('trigger', `'g/' || g.oid`, `'c/' || g.tgrelid`, 'g.tgname')}
    FROM pg_trigger g WHERE NOT g.tgisinternal AND g.tgparentid = 0 AND ${isUsers('pg_class', 'g.tgrelid')}
  UNION ALL ${select('policy', `'y/' || y.oid`, `'c/' || y.polrelid`, 'y.polname')}
    FROM pg_policy y WHERE ${isUsers('pg_class', 'y.polrelid')}
  UNION ALL ${select('rule', `'w/' || w.oid`, `'c/' || w.ev_class`, 'w.rulename')}
    FROM pg_rewrite w WHERE w.rulename <> '_RETURN' AND ${isUsers('pg_class', 'w.ev_class')}
  UNION ALL ${select('attribute', `'c/' || c.oid || '/' || a.attnum`, `'t/' || c.reltype`, 'a.attname')}
    FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid
    WHERE c.relkind = 'c' AND a.attnum > 0 AND NOT a.attisdropped AND ${isUsers('pg_type', 'c.reltype')}
  UNION ALL ${select('check', `'k/' || k.oid`, `'t/' || k.contypid`, 'k.conname')}
    FROM pg_constraint k WHERE k.contypid >= 16384 AND k.contype = 'c'
  UNION ALL ${select('label', `'e/' || e.oid`, `'t/' || e.enumtypid`, 'e.enumlabel')}
    FROM pg_enum e WHERE e.enumtypid >= 16384
) AS named
WHERE parent NOT IN (${TEMPORARY})
ORDER BY kind IN (${Array.from(PARTS, (kind) => escapeLiteral(kind)).join(', ')}), kind <> 'schema', id`;

export interface AlignedNames {
  /** The statements that renamed or moved objects in the target. */
  readonly statements: readonly string[];
  /** The statements that undo the merge's renames and moves of objects in the target. */
  readonly reverse: readonly string[];
  readonly conflicts: readonly FoundConflict[];
  readonly replaced: readonly Replaced[];
  /** The objects of the base, the source and the target, if none of them was renamed or moved. */
  readonly unchanged?: readonly [Named[], Named[], Named[]];
}

/** Reads the objects that can be renamed. Each object follows the one that contains it. */
export function readNamed(client: Client): Promise<Named[]> {
  return readJson<Named>(client, inScope(client, NAMED));
}

/**
 * Renames objects so that each has the same name in the merge's base, source and target. An object that the two sides
 * renamed or moved differently is a conflict.
 */
export async function alignNames(
  { base, theirs, ours }: { readonly base: Client; readonly theirs: Client; readonly ours: Client },
  { isBaseOfTheirs, isBaseOfOurs, counterparts, keepsOurs }: Lineage,
): Promise<AlignedNames> {
  const clients = [base, theirs, ours];
  const all = await Promise.all(clients.map(readNamed));
  const [was, their, our] = all as [Named[], Named[], Named[]];
  const inTheirs = pairNamed(was, their, isBaseOfTheirs ? 'past' : counterparts?.theirs);
  const inOurs = pairNamed(was, our, isBaseOfOurs ? 'past' : counterparts?.ours);
  const byId = all.map((some) => new Map(some.map((object) => [object.id, object])));
  const conflicts: FoundConflict[] = [];
  const renames: readonly Rename[][] = [[], [], []];
  const moves: readonly Rename[][] = [[], [], []];
  /**
   * The names chosen so far for objects in the merged database. Schemas are processed first, so their new names are
   * known for the other objects.
   */
  const newNames = new Map<Named, string>();
  const agree = (object: Named, names: readonly (string | undefined)[], did: string): string | undefined => {
    const [before, theirName, ourName] = names;
    const changed = new Set(names.filter((name) => name !== undefined && name !== before));
    if (keepsOurs && ourName !== undefined) return ourName;
    if (changed.size < 2) return [...changed][0];
    const why = conflictMessage('renamedInBoth', object.kind, did);
    conflicts.push({ ...subjectOf(object, byId[0]!), base: before!, ours: ourName!, theirs: theirName!, ...why });
    return undefined;
  };
  const sidesOf = (object: Named) => [object, inTheirs.get(object), inOurs.get(object)];
  const schemasOf = (object: Named) =>
    sidesOf(object).map((side, at) => {
      const schema = side === undefined || movesWithParent(side) ? undefined : byId[at]!.get(side.parent);
      return schema && (newNames.get(schema) ?? schema.name);
    });
  const createdIn = (at: number, paired: ReadonlyMap<Named, Named>): Place[] => {
    const old = new Set(paired.values());
    return all[at]!.flatMap((object) => {
      const schema = byId[at]!.get(object.parent);
      if (old.has(object) || schema?.kind !== 'schema') return [];
      return { object, name: object.name, schema: newNames.get(schema) ?? schema.name, isDropped: false };
    });
  };
  const taken = new Set(all.flat().map(({ name }) => name));
  const placed = new Map<string, Place>();
  // Process schemas first, because the location of every other object is given by a schema name.
  for (const objects of [true, false].map((isSchema) => was.filter(({ kind }) => (kind === 'schema') === isSchema))) {
    const places = objects.map((object): Place => {
      const [sides, schemas] = [sidesOf(object), schemasOf(object)];
      const names = sides.map((side) => side?.name);
      const name = agree(object, names, 'renamed') ?? object.name;
      const whole = placed.get(object.parent);
      const own = schemas[0] === undefined ? undefined : (agree(object, schemas, 'moved') ?? schemas[0]);
      const place = { object, name, schema: own ?? whole?.schema ?? whole?.name, isDropped: sides.includes(undefined) };
      placed.set(object.id, place);
      return place;
    });
    for (const place of resolveNameCollisions(
      places,
      taken,
      keepsOurs ? [] : [...createdIn(1, inTheirs), ...createdIn(2, inOurs)],
    )) {
      const { object, name, schema } = place;
      placed.set(object.id, place);
      const schemas = schemasOf(object);
      for (const [at, side] of sidesOf(object).entries()) {
        if (side === undefined) continue;
        if (side.name !== name) renames[at]!.push({ object: side, to: name });
        newNames.set(side, name);
        const fromSchema = schemas[at];
        if (schema === undefined || fromSchema === undefined || fromSchema === schema) continue;
        moves[at]!.push({ object: side, to: schema, fromSchema });
      }
    }
  }
  if (conflicts.length > 0) return { statements: [], reverse: [], conflicts, replaced: [] };
  const renamed = await Promise.all(
    clients.map((client, at) => renameAll(client, [...renames[at]!, ...moves[at]!], taken)),
  );
  for (const [at, { refused }] of renamed.entries()) {
    for (const { object, to, fromSchema } of refused) {
      const why = conflictMessage(
        fromSchema === undefined ? 'nameTaken' : 'nameTakenInSchema',
        object.kind,
        JSON.stringify(to),
      );
      conflicts.push({ ...subjectOf(object, byId[at]!), ...why });
    }
  }
  const { done } = renamed[2]!;
  return {
    statements: done.map(({ statement }) => statement),
    reverse: done.map(({ reverse }) => reverse).toReversed(),
    conflicts,
    replaced: [
      ...(keepsOurs ? [] : findReplaced('theirs', their, inTheirs, placed)),
      ...findReplaced('ours', our, inOurs, placed),
    ],
    ...([...renames, ...moves].flat().length === 0 && { unchanged: [was, their, our] }),
  };
}

export function isMoved(object: Named, side: Named): boolean {
  return !movesWithParent(object) && side.parent !== object.parent;
}

/** Returns true if the object always changes schema together with its table or type, as indexes and sequences do. */
function movesWithParent({ kind, args }: Named): boolean {
  return PARTS.has(kind) || (kind === 'relation' && /^[iIS]$/.test(args));
}

function subjectOf(
  object: Named,
  byId: ReadonlyMap<string, Named>,
): Pick<FoundConflict, 'kind' | 'schema' | 'table' | 'column'> {
  const nameOf = (id: string): string => byId.get(id)?.name ?? '';
  if (!PARTS.has(object.kind)) return { kind: 'schema', schema: nameOf(object.parent), table: object.name };
  const whole = byId.get(object.parent);
  return { kind: 'schema', schema: nameOf(whole?.parent ?? ''), table: whole?.name ?? '', column: object.name };
}

export interface Renaming {
  readonly statement: string;
  readonly reverse: string;
}

interface Renamed {
  readonly done: readonly Renaming[];
  readonly refused: readonly Rename[];
}

/**
 * Applies the renames, retrying those whose new name is still in use. A cycle is broken with a temporary name. `taken`
 * has all existing names.
 */
async function renameAll(client: Client, renames: readonly Rename[], taken: ReadonlySet<string>): Promise<Renamed> {
  const done: Renaming[] = [];
  const used = new Set(taken);
  for (let left = renames; ;) {
    const refused: Rename[] = [];
    for (const rename of left) {
      if (rename.fromSchema !== undefined) done.push(...(await makeSchema(client, rename.to)));
      const renaming = await renameOne(client, rename);
      if (renaming === undefined) refused.push(rename);
      else done.push(renaming);
    }
    const isStuck = refused.length === left.length;
    left = refused;
    if (!isStuck) continue;
    const first = refused.find(
      ({ object, fromSchema }) => fromSchema === undefined && refused.some(({ to }) => to === object.name),
    );
    if (first === undefined) return { done, refused };
    const name = freeName(first.object.name, 'swapped', used);
    used.add(name);
    done.push((await renameOne(client, { ...first, to: name }))!);
    left = refused.map((each) => (each === first ? { ...each, object: { ...each.object, name } } : each));
  }
}

/** Renames or moves one object. Returns undefined if the new name is in use. */
export async function renameOne(client: Client, { object, to, fromSchema }: Rename): Promise<Renaming | undefined> {
  const [renaming] = RENAMES[object.kind];
  const template = fromSchema === undefined ? renaming : renaming.replace('RENAME TO', 'SET SCHEMA');
  const from = fromSchema ?? object.name;
  const statement = await statementFor(client, object, from, to, template);
  try {
    await client.query(`SAVEPOINT renamed; ${statement}; RELEASE renamed`);
    return { statement, reverse: await statementFor(client, object, to, from, template) };
  } catch (error) {
    if (!NAME_TAKEN.has((error as DatabaseError).code ?? '')) throw error;
    await client.query('ROLLBACK TO renamed; RELEASE renamed');
    return undefined;
  }
}

/**
 * Creates a SQL schema unless it exists. Its owner is `pg_database_owner` in the merge's base, source and target alike,
 * until the merge applies the schema changes and sets the real owner.
 */
export async function makeSchema(client: Client, name: string): Promise<Renaming[]> {
  const { rowCount } = await client.query('SELECT FROM pg_namespace WHERE nspname = $1', [name]);
  if (rowCount !== 0) return [];
  const statement = `CREATE SCHEMA ${quoteName(name)} AUTHORIZATION pg_database_owner`;
  await client.query(statement);
  return [{ statement, reverse: `DROP SCHEMA ${quoteName(name)}` }];
}

async function statementFor(
  client: Client,
  { id, parent, kind }: Named,
  from: string,
  to: string,
  template: string,
): Promise<string> {
  const oid = (PARTS.has(kind) ? parent : id).split('/')[1]!;
  const [format, ...names] = [template, from, to].map((each) => escapeLiteral(each));
  const text = `SELECT format(${format}, ${oid}::${RENAMES[kind][1]}, ${names.join(', ')})`;
  return (await client.query<[string]>({ text, rowMode: 'array' })).rows[0]![0];
}
