/**
 * Builds warnings about the steps of a merge that destroy data or block clients.
 *
 * No SQL text is interpreted. The locks of the merge's open transaction identify each object that it altered or
 * dropped, and another session still sees those objects as they were.
 */
import type { Client } from 'pg';
import type { MergedTable, MergeWarning, MergeWarningKind } from '../api/row-comparison.ts';
import { not } from '../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION } from '../postgres/catalog/relations.ts';

const MANY_ROWS = 100;
const KINDS: readonly MergeWarningKind[] = ['drop', 'delete', 'rewrite', 'lock'];

interface Lock {
  /** The OID of the system catalog that lists the locked object. Null if the object is a relation. */
  readonly catalog: number | null;
  readonly oid: number;
  readonly blocksReads: boolean;
}

interface Relation {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly kind: string;
  readonly identity: string;
  readonly file: number;
  readonly estimatedRows: number;
  /** The OID of the owning table, if this relation is a partition or a column's sequence. */
  readonly parentOid: number | null;
  readonly parts: readonly Part[];
}

interface Part {
  readonly kind: string;
  /** Identifies this part of a relation: the attribute number for a column, and the OID for any other part. */
  readonly id: number;
  readonly name: string;
  readonly hasData: boolean;
  /** False for a part that is inherited, and so is dropped only with that of the parent table. */
  readonly isLocal: boolean;
}

interface NamedObject {
  readonly id: string;
  readonly kind: string;
  /** The unqualified name of a routine or type. */
  readonly name: string | null;
  readonly identity: string;
}

const LOCKS = `SELECT classid AS catalog, COALESCE(relation, objid) AS oid,
    bool_or(mode = 'AccessExclusiveLock') AS "blocksReads"
  FROM pg_locks WHERE pid = pg_backend_pid() AND database <> 0 AND locktype IN ('relation', 'object')
    AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
  GROUP BY 1, 2`;

const COLUMN_PARTS = columns(
  { id: COLUMN.number, name: COLUMN.quotedName, hasData: not(COLUMN.isGenerated), isLocal: COLUMN.isLocal },
  { where: RELATION.isTable },
);

const RELATIONS = `SELECT c.oid, nspname AS schema, relname AS name, type AS kind, identity,
    relfilenode AS file, reltuples AS "estimatedRows",
    (SELECT min(refobjid) FROM pg_depend
      WHERE classid = c.tableoid AND objid = c.oid AND refclassid = classid AND refobjid <> objid
        AND deptype IN ('a', 'i')) AS "parentOid",
    (SELECT COALESCE(json_agg(part), '[]') FROM (
      SELECT 'column', * FROM (${COLUMN_PARTS.text}) AS columns
      UNION ALL SELECT 'constraint', oid::int8, quote_ident(conname), false, conislocal FROM pg_constraint
        WHERE conrelid = c.oid AND contype NOT IN ('n', 't')
      UNION ALL SELECT 'index', i.oid::int8, quote_ident(i.relname), false, NOT i.relispartition
        FROM pg_index JOIN pg_class i ON i.oid = indexrelid
        WHERE indrelid = c.oid
          AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND conindid = i.oid AND contype <> 'f')
      UNION ALL SELECT 'trigger', oid::int8, quote_ident(tgname), false, tgparentid = 0 FROM pg_trigger
        WHERE tgrelid = c.oid AND NOT tgisinternal
      UNION ALL SELECT 'policy', oid::int8, quote_ident(polname), false, true FROM pg_policy WHERE polrelid = c.oid
    ) AS part (kind, id, name, "hasData", "isLocal")) AS parts
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, pg_identify_object(c.tableoid, c.oid, 0)
  WHERE c.oid = ANY ($1) AND relkind IN ('r', 'p', 'f', 'v', 'm', 'S')
    AND NOT (nspname = 'strata_shards' AND nspowner = 10) ORDER BY identity`;

/**
 * Describes the routines, types, schemas and similar objects that the merge has locked. It omits objects that belong to
 * another object, such as array types and the members of an extension.
 */
const OBJECTS = `SELECT concat(catalog, '/', object) AS id, type AS kind, identity,
    COALESCE((SELECT proname FROM pg_proc WHERE oid = object), (SELECT typname FROM pg_type WHERE oid = object)) AS name
  FROM unnest($1::oid[], $2::oid[]) AS locked (catalog, object), pg_identify_object(catalog, object, 0)
  WHERE catalog = ANY (
    '{pg_proc, pg_type, pg_namespace, pg_extension, pg_publication, pg_event_trigger, pg_foreign_server}'::regclass[])
    AND identity IS NOT NULL
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = object AND deptype IN ('i', 'e'))
  ORDER BY identity`;

/**
 * Selects the routines and types with the given names. It is used to recognise an object that the merge dropped and
 * recreated, and that therefore has a new OID.
 */
const NAMESAKES = `SELECT identity FROM pg_proc p, pg_identify_object(p.tableoid, p.oid, 0) WHERE proname = ANY ($1)
  UNION ALL SELECT identity FROM pg_type t, pg_identify_object(t.tableoid, t.oid, 0) WHERE typname = ANY ($1)`;

const OIDS = 'SELECT to_regclass(name)::oid AS oid FROM unnest($1::text[]) AS name';

export interface WarningSources {
  /** The database session that runs the merge. Its transaction is still open. */
  readonly merging: Client;
  /** Another session of the same database, which still sees the schema before the merge. */
  readonly committed: Client;
  readonly tables: readonly MergedTable[];
  /** The materialized views that the merge will refresh, as `quoteName()` writes them. */
  readonly refreshed: readonly string[];
}

/** Returns the merge's warnings, with the most destructive steps first. */
export async function readWarnings(sources: WarningSources): Promise<MergeWarning[]> {
  const { rows: locks } = await sources.merging.query<Lock>(LOCKS);
  const { relations, objects } = Object.groupBy(locks, ({ catalog }) => (catalog === null ? 'relations' : 'objects'));
  const warnings = [
    ...(relations === undefined ? [] : await alteredRelations(sources, relations)),
    ...(objects === undefined ? [] : await droppedObjects(sources, objects)),
    ...sources.tables.flatMap(deletedRows),
    ...(sources.refreshed.length === 0 ? [] : await refreshedViews(sources)),
  ];
  return KINDS.flatMap((kind) => warnings.filter((warning) => warning.kind === kind));
}

async function alteredRelations(
  { merging, committed }: WarningSources,
  locks: readonly Lock[],
): Promise<MergeWarning[]> {
  const oids = locks.map(({ oid }) => oid);
  const [before, after] = await Promise.all([readRelations(committed, oids), readRelations(merging, oids)]);
  const afterByOid = new Map(after.map((relation) => [relation.oid, relation]));
  const names = new Set(after.map(({ identity }) => identity));
  const dropped = new Set(before.map(({ oid }) => oid).filter((oid) => !afterByOid.has(oid)));
  const unreadable = new Set(locks.filter(({ blocksReads }) => blocksReads).map(({ oid }) => oid));
  return before.flatMap((relation): MergeWarning[] => {
    const { kind, identity, parentOid } = relation;
    const warn = (kind: MergeWarningKind, message: string): MergeWarning => warningOn(relation, kind, message);
    const now = afterByOid.get(relation.oid);
    // A column's sequence gets no warning of its own, because it is dropped with that column.
    if (kind === 'sequence' && (now !== undefined || parentOid !== null)) return [];
    if (now === undefined && kind === 'table') {
      return dropped.has(parentOid ?? 0) ? [] : [warn('drop', `drops ${subjectOf(relation)} and all of its rows`)];
    }
    if (now === undefined && !names.has(identity)) return [warn('drop', `drops ${kind} ${identity}`)];
    const drops = droppedParts(relation.parts, now?.parts ?? relation.parts).map((part) =>
      warn('drop', `drops ${part.kind} ${part.name} of ${kind} ${identity}${part.hasData ? ' and its values' : ''}`),
    );
    const blocked = `${unreadable.has(relation.oid) ? 'reads and writes' : 'writes'} wait until the merge commits`;
    const isRewritten = now !== undefined && now.file !== relation.file;
    const step = isRewritten
      ? warn('rewrite', `rewrites ${subjectOf(relation)}: ${blocked}`)
      : warn('lock', `locks ${subjectOf(relation)}: ${blocked}`);
    return [...drops, step];
  });
}

/**
 * Returns the parts of an object, such as a table's columns, that the merge dropped. A renamed part does not count as
 * dropped, because it keeps its ID. A part that was recreated under the same name counts as dropped only if it holds
 * data, which is then lost.
 */
function droppedParts(before: readonly Part[], after: readonly Part[]): Part[] {
  const isRetained = ({ kind, id, name, hasData }: Part): boolean =>
    after.some((part) => part.kind === kind && (part.id === id || (part.name === name && !hasData)));
  return before.filter((part) => part.isLocal && !isRetained(part));
}

async function droppedObjects({ merging, committed }: WarningSources, locks: readonly Lock[]): Promise<MergeWarning[]> {
  const read = async (client: Client): Promise<NamedObject[]> => {
    const values = [locks.map(({ catalog }) => catalog), locks.map(({ oid }) => oid)];
    return (await client.query<NamedObject>(OBJECTS, values)).rows;
  };
  const [before, after] = await Promise.all([read(committed), read(merging)]);
  const retained = new Set(after.map(({ id }) => id));
  const gone = before.filter(({ id }) => !retained.has(id));
  if (gone.length === 0) return [];
  const { rows } = await merging.query<{ identity: string }>(NAMESAKES, [gone.map(({ name }) => name)]);
  const recreated = new Set(rows.map(({ identity }) => identity));
  return gone
    .filter(({ identity }) => !recreated.has(identity))
    .map(({ kind, identity }) => ({ kind: 'drop', message: `drops ${kind} ${identity}` }));
}

function deletedRows(table: MergedTable): MergeWarning[] {
  const { schema, name, deleted } = table;
  if (deleted < MANY_ROWS) return [];
  return [warningOn(table, 'delete', `deletes ${deleted.toLocaleString('en')} rows from ${schema}.${name}`)];
}

/**
 * Warns about each materialized view that the merge refreshes, because reads of it wait until the merge commits. Views
 * that the merge itself creates are skipped, because they have no readers yet.
 */
async function refreshedViews({ committed, refreshed }: WarningSources): Promise<MergeWarning[]> {
  const { rows } = await committed.query<{ oid: number }>(OIDS, [refreshed]);
  const views = await readRelations(
    committed,
    rows.map(({ oid }) => oid),
  );
  return views.map((view) =>
    warningOn(view, 'rewrite', `refreshes ${subjectOf(view)}: reads wait until the merge commits`),
  );
}

async function readRelations(client: Client, oids: readonly number[]): Promise<Relation[]> {
  return (await client.query<Relation>(RELATIONS, [oids])).rows;
}

function warningOn(
  { schema, name }: NonNullable<MergeWarning['table']>,
  kind: MergeWarningKind,
  message: string,
): MergeWarning {
  return { kind, table: { schema, name }, message };
}

function subjectOf({ kind, identity, estimatedRows }: Relation): string {
  const size = estimatedRows < MANY_ROWS ? '' : ` (about ${Math.round(estimatedRows).toLocaleString('en')} rows)`;
  return `${kind} ${identity}${size}`;
}
