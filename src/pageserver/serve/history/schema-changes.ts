/** Describes what the catalogs of a commit window show about users' tables and objects. */
import { FOLLOW_SCHEMA } from '../../../api/follow/state-table.ts';
import { SCHEMA_ACTIONS, type SchemaChange, type TableNames } from '../../../api/history/commits.ts';
import { StrataError } from '../../../base/errors.ts';
import type { CatalogHistory, ObjectChange } from './catalog-history.ts';
import {
  type CatalogRow,
  type ObjectId,
  PG_ATTRIBUTE,
  PG_CLASS,
  PG_INHERITS,
  PG_LARGEOBJECT,
  PG_NAMESPACE,
  PG_TYPE,
} from './catalog-rows.ts';
import { ESCAPED_ENCODINGS } from './encodings.ts';

export interface ObjectSummary extends SchemaChange {
  /** The OID of the relation that is the object, or has it as a part. Otherwise 0. */
  readonly relation: number;
  /** The file whose rows a truncation or a drop has removed. */
  readonly lostFile?: number | undefined;
  /** See `CatalogRow.database`. */
  readonly database?: number | undefined;
  /** See `CatalogRow.isImplicit`. */
  readonly isImplicit?: boolean | undefined;
}

const HIDDEN_SCHEMA = new RegExp(`^(pg_.*|information_schema|${FOLLOW_SCHEMA})$`);
/** A TOAST table is named after the OID of its table. */
const TOAST_TABLE = /^pg_toast_(\d+)$/;
/** The name that Postgres gives a dropped column. */
const DROPPED_COLUMN = '........pg.dropped.';

/** Returns the files of users' tables. With `oids`, only of those tables. */
export function tableFiles(catalogs: CatalogHistory, oids?: ReadonlySet<number>): Set<number> {
  const files = new Set<number>();
  for (const [file, oid] of catalogs.owners) {
    if (oids?.has(oid) === false) continue;
    const row = catalogs.lastRow(PG_CLASS, oid)!;
    if (row.kind === 'table' && (oid === PG_LARGEOBJECT || !isHidden(catalogs, row))) files.add(file);
  }
  return files;
}

/** Adds to `oids` the relations that have had one of the names, and all partitions and children of those in `oids`. */
export function addTablesNamed(catalogs: CatalogHistory, names: TableNames, oids: Set<number>): void {
  assertComparable(catalogs, names);
  const isNamed = ({ kind, name, schema }: CatalogRow): boolean =>
    kind.endsWith('table') &&
    (names.includes(name) ||
      catalogs.versionsOf(PG_NAMESPACE, schema).some((each) => names.includes(`${each.name}.${name}`)));
  for (const oid of catalogs.idsOf(PG_CLASS)) if (catalogs.versionsOf(PG_CLASS, oid).some(isNamed)) oids.add(oid);
  const links = [...catalogs.idsOf(PG_INHERITS)].flatMap((oid) => catalogs.versionsOf(PG_INHERITS, oid));
  const children = Map.groupBy(links, ({ relation }) => relation);
  for (const oid of oids) for (const { id } of children.get(oid) ?? []) oids.add(id);
}

/** Returns a table, or the root of its partition tree, as it was called at a commit. */
export function rootOf(catalogs: CatalogHistory, oid: number, commit: number): { schema: string; name: string } {
  const link = catalogs.existingAt(PG_INHERITS, oid, commit) ?? catalogs.existingAt(PG_INHERITS, oid, commit - 1);
  if (link !== undefined && catalogs.rowAt(PG_CLASS, link.relation, commit)?.kind === 'partitioned table') {
    return rootOf(catalogs, link.relation, commit);
  }
  const { schema, name } = catalogs.rowAt(PG_CLASS, oid, commit)!;
  return { schema: catalogs.rowAt(PG_NAMESPACE, schema, commit)?.name ?? '', name };
}

/** Returns the schema changes of a commit, the most destructive first. A new or dropped relation has no parts. */
export function schemaChangesOf(catalogs: CatalogHistory, commit: number): ObjectSummary[] {
  const all = (catalogs.changes.get(commit) ?? []).flatMap((change) => summarize(catalogs, change) ?? []);
  const isVague = ({ action, kind, relation }: ObjectSummary): boolean =>
    action === 'alter' && kind === catalogs.rowAt(PG_CLASS, relation, commit)?.kind;
  const explained = new Set(all.flatMap((each) => (isVague(each) ? [] : each.relation)));
  // An index or an implicit object changes along with another object, as when that gets another owner.
  const isSideEffect = ({ action, kind, isImplicit }: ObjectSummary): boolean =>
    action === 'alter' && (kind === 'index' || isImplicit === true);
  const own = all.every(isSideEffect) ? all : all.filter((each) => !isSideEffect(each));
  const needed = own.filter((each) => !isVague(each) || !explained.has(each.relation));
  const distinct = new Map(needed.map((each) => [`${each.action} ${each.kind} ${each.name}`, each]));
  const rank = ({ action, kind }: ObjectSummary): number =>
    2 * SCHEMA_ACTIONS.indexOf(action) + Number(kind !== 'table');
  return [...distinct.values()].sort((a, b) => rank(a) - rank(b));
}

function summarize(catalogs: CatalogHistory, change: ObjectChange): ObjectSummary | undefined {
  const { catalog, commit, before } = change;
  const isDroppedColumn = catalog === PG_ATTRIBUTE && change.after?.name.startsWith(DROPPED_COLUMN) === true;
  const after = isDroppedColumn ? undefined : change.after;
  const row = after ?? before;
  if (row === undefined || row.name.startsWith(DROPPED_COLUMN)) return undefined;
  const isAltered = before !== undefined && after !== undefined;
  const toasted = catalog === PG_CLASS && row.kind === '' ? TOAST_TABLE.exec(row.name)?.[1] : undefined;
  if (toasted !== undefined && isAltered && before.file === after.file && before.name === after.name) {
    return summarizeDetail(catalogs, commit, [PG_CLASS, Number(toasted)], { action: 'alter', kind: 'definition' });
  }
  if (row.kind === '' || (row.isImplicit && !isAltered)) return undefined;
  if (isHidden(catalogs, row)) return undefined;
  const isMoved = isAltered && before.schema !== after.schema && !row.isImplicit;
  const isRenamed = isAltered && (before.name !== after.name || isMoved);
  const action = before === undefined ? 'create' : after === undefined ? 'drop' : isRenamed ? 'rename' : 'alter';
  const qualified = (each: CatalogRow): string => qualifiedName(catalogs, each, commit);
  const summary = {
    action,
    kind: row.kind,
    name: qualified(row),
    relation: 0,
    database: row.database,
    isImplicit: row.isImplicit,
  } as const;
  if (row.owner !== undefined) return summarizeDetail(catalogs, commit, row.owner, summary);
  if (row.relation === 0) {
    const own = { ...summary, ...(isRenamed && { formerName: qualified(before) }) };
    return catalog === PG_CLASS ? summarizeRelation(catalogs, change, own) : own;
  }
  const oid = catalog === PG_INHERITS ? row.id : row.relation;
  const relation = catalogs.existingAt(PG_CLASS, oid, commit);
  if (relation === undefined || catalogs.existingAt(PG_CLASS, oid, commit - 1) === undefined) return undefined;
  if (relation.kind === '' || isHidden(catalogs, relation)) return undefined;
  const whole = { kind: relation.kind, name: qualified(relation), relation: oid };
  if (relation.kind === 'index')
    return catalog === PG_ATTRIBUTE && isAltered ? { ...whole, action: 'alter' } : undefined;
  if (catalog === PG_INHERITS) return { ...whole, action: after === undefined ? 'detach' : 'attach' };
  const formerName = before?.name !== row.name && before ? `${whole.name}.${before.name}` : undefined;
  return { ...summary, name: `${whole.name}.${row.name}`, formerName, relation: oid };
}

/** A detail that comes or goes with its object is not reported. A definition counts as a change of that object. */
function summarizeDetail(
  catalogs: CatalogHistory,
  commit: number,
  [catalog, id]: ObjectId,
  { action, kind }: Pick<ObjectSummary, 'action' | 'kind'>,
): ObjectSummary | undefined {
  const owner = catalogs.existingAt(catalog, id, commit);
  if (owner === undefined || catalogs.existingAt(catalog, id, commit - 1) === undefined) return undefined;
  const whole =
    owner.relation === 0 || catalog === PG_TYPE ? undefined : catalogs.rowAt(PG_CLASS, owner.relation, commit);
  // Strata hides its own objects from dumps as members of plpgsql.
  if (isHidden(catalogs, whole ?? owner) || (owner.kind === 'extension' && owner.name === 'plpgsql')) return undefined;
  const qualified = qualifiedName(catalogs, whole ?? owner, commit);
  const name = whole === undefined ? qualified : `${qualified}.${owner.name}`;
  const about = { name, relation: catalog === PG_CLASS ? id : owner.relation, database: owner.database };
  if (kind !== 'definition') return { ...about, action, kind };
  return owner.kind === '' ? undefined : { ...about, action: 'alter', kind: owner.kind };
}

function qualifiedName(catalogs: CatalogHistory, { schema, name, namedBy }: CatalogRow, commit: number): string {
  if (namedBy !== undefined) return namedBy.map((id) => catalogs.rowAt(...id, commit)?.name ?? id[1]).join(' to ');
  return schema === 0 ? name : `${catalogs.rowAt(PG_NAMESPACE, schema, commit)?.name}.${name}`;
}

function summarizeRelation(
  catalogs: CatalogHistory,
  { before, after, newFiles }: ObjectChange,
  summary: ObjectSummary,
) {
  const { id: relation, kind } = (after ?? before)!;
  if (kind === 'index' && summary.action === 'alter' && newFiles.length > 0) return undefined;
  const hasRows = kind === 'table' || kind === 'materialized view';
  if (!hasRows || before === undefined || before.file === after?.file) return { ...summary, relation };
  if (after !== undefined && newFiles.every((file) => catalogs.rewrittenFiles.has(file))) {
    return { ...summary, relation, action: 'rewrite' } as const;
  }
  const lostFile = kind === 'table' ? before.file : undefined;
  return { ...summary, relation, lostFile, action: after === undefined ? 'drop' : 'truncate' } as const;
}

/** Rejects a name that could be one of the database's escaped names, because a search would miss that table. */
function assertComparable(catalogs: CatalogHistory, names: TableNames): void {
  const encoding = ESCAPED_ENCODINGS[catalogs.encoding];
  const name = names.find((each) => /\P{ASCII}/u.test(each));
  if (encoding === undefined || name === undefined) return;
  const hasEscapes = (catalog: number): boolean =>
    [...catalogs.idsOf(catalog)].some((id) => catalogs.versionsOf(catalog, id).some((row) => row.name.includes('\\x')));
  if (!hasEscapes(PG_CLASS) && !hasEscapes(PG_NAMESPACE)) return;
  throw new StrataError(
    'bad-request',
    `cannot search for table ${name} in a database with the encoding ${encoding}, because the name is not ASCII: ` +
      'list the commits without --table, or select another database with --database',
  );
}

function isHidden(catalogs: CatalogHistory, { kind, name, schema }: CatalogRow): boolean {
  return HIDDEN_SCHEMA.test(kind === 'schema' ? name : (catalogs.lastRow(PG_NAMESPACE, schema)?.name ?? ''));
}
