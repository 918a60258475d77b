/**
 * The source's schema as a list of objects, in an order in which they can be created. pg_dump supplies each object's
 * OID, definition and dependencies, so the engine handles every kind of object that pg_dump does.
 */
import { createHash } from 'node:crypto';
import type { ArchiveEntry } from '../restore/archive-contents.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import type { SchemaCatalog, EnumType, MemberVersions, Sequence, Table } from './catalog.ts';
import { finishDetaches } from './pending-detaches.ts';

export interface SchemaObject {
  /**
   * Identifies the object by the OID of its catalog and its own OID. An object without OIDs, such as a COMMENT, is
   * identified by a hash.
   */
  readonly key: string;
  /** pg_dump's kind, such as `FK CONSTRAINT`. */
  readonly kind: string;
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly definition: string;
  /** The SQL that removes the object. */
  readonly undo: string;
  /** The keys of the objects that this one depends on. */
  readonly needs: readonly string[];
  readonly isPostData: boolean;
  readonly table?: Table;
  readonly sequence?: Sequence;
  readonly enumType?: EnumType;
  readonly memberVersions?: MemberVersions;
  /** For an index whose entries REINDEX can change: its OID and its relfilenode in the source. */
  readonly build?: { readonly index: number; readonly file: number };
  /** For an attached index, the key of its parent index. */
  readonly parentIndex?: string;
  /** For an attached index or a TABLE ATTACH, the key of the partition. */
  readonly partition?: string;
  /**
   * Set only in the target: the source snapshot from which a table or materialized view was filled. Absent until it is
   * filled.
   */
  readonly copy?: Copy;
  /** In the target: why the object could not be created. */
  readonly failure?: string;
}

export interface Copy {
  /**
   * The text of the source's `pg_snapshot` from which the rows were read, and an LSN after every commit that it sees.
   */
  readonly visibility: string;
  readonly barrier: Lsn;
  /** The value of the `STORAGE` expression (catalog.ts) for the relation when it was copied. */
  readonly storage: string;
  /**
   * The commit time of the first streamed change that could not be applied. If set, the relation must be copied again.
   */
  readonly outdatedAtMs?: number;
}

/** A user mapping has the credentials for another server, which a branch must not use. */
const OMITTED = [
  ...['ENCODING', 'STDSTRINGS', 'SEARCHPATH', 'DATABASE', 'DATABASE PROPERTIES', 'USER MAPPING'],
  ...['ACL', 'DEFAULT ACL'], // See ../privileges/.
];
/** pg_dump disables a partition's internal trigger by a name with its OID, which no other server has. */
const INTERNAL_TRIGGER = / TRIGGER "(?:RI|PK|Unique)_ConstraintTrigger_\w+";\s*$/;
/** A pattern for the names in a pg_dump statement. It matches as little as possible, and never ends inside quotes. */
const NAMES = '((?:"[^"]*"|[^"])*?)';
/** How to remove the objects for which pg_dump has no suitable statement. Each pattern matches the definition. */
const UNDO: Readonly<Record<string, readonly [RegExp, string]>> = {
  COMMENT: [new RegExp(`^COMMENT ON ${NAMES} IS E?'[^]*`), 'COMMENT ON $1 IS NULL'],
  DEFAULT: [new RegExp(`^${NAMES} SET DEFAULT [^]*`), '$1 DROP DEFAULT'],
  SEQUENCE: [new RegExp(`^(?=ALTER)${NAMES} ADD GENERATED [^]*`), '$1 DROP IDENTITY'],
  'SEQUENCE OWNED BY': [new RegExp(`^${NAMES} OWNED BY [^]*`), '$1 OWNED BY NONE'],
  'ROW SECURITY': [new RegExp(`^${NAMES} ENABLE ROW [^]*`), '$1 DISABLE ROW LEVEL SECURITY'],
  'PUBLICATION TABLE': [new RegExp(`^${NAMES} ADD TABLE ONLY ${NAMES}[ ;][^]*`), '$1 DROP TABLE ONLY $2'],
  'PUBLICATION TABLES IN SCHEMA': [new RegExp(`^${NAMES} ADD TABLES `), '$1 DROP TABLES '],
  'TABLE ATTACH': [
    new RegExp(`^ALTER TABLE ONLY ${NAMES} ATTACH PARTITION ${NAMES} (?:FOR VALUES|DEFAULT)[^]*`),
    'ALTER TABLE $1 DETACH PARTITION $2',
  ],
};

export const relationKey = (oid: number): string => `1259/${oid}`;

export function isIndex({ kind }: SchemaObject): boolean {
  return kind === 'INDEX' || kind === 'CONSTRAINT';
}

export function describeObject({ kind, schema, name }: SchemaObject): string {
  return `${kind.toLowerCase()} ${name}${schema === '' ? '' : ` in schema ${schema}`}`;
}

export function objectsOf(entries: readonly ArchiveEntry[], catalog: SchemaCatalog): SchemaObject[] {
  const keys = new Map(entries.map((entry) => [entry.id, keyOf(entry)]));
  const omitted = new Set(catalog.excludedKeys);
  const objects = new Map<string, SchemaObject>();
  let isPostData = false;
  for (const entry of entries) {
    if (entry.section !== undefined) isPostData = entry.section === 'post-data';
    const key = keys.get(entry.id)!;
    const needs = entry.dependencies.flatMap((id) => keys.get(id) ?? []);
    const isOmitted = omitted.has(key) || OMITTED.includes(entry.kind) || needs.some((each) => omitted.has(each));
    if (isOmitted || (entry.kind === 'TRIGGER' && INTERNAL_TRIGGER.test(entry.definition))) omitted.add(key);
    else objects.set(key, { key, kind: entry.kind, oid: entry.oid, needs, isPostData, ...textsOf(entry) });
  }
  const finished = finishDetaches(catalog);
  for (const { key, kind, schema, name } of objects.values()) {
    if (kind.endsWith(' ATTACH') && finished.detached.has(quoteName(schema, name))) objects.delete(key);
  }
  return attachLast(withCatalog(objects, finished.catalog));
}

export function keyOf({ catalog, oid, kind, definition }: ArchiveEntry): string {
  if (catalog !== 0) return `${catalog}/${oid}`;
  return createHash('sha256').update(`${kind} ${definition}`).digest('base64url').slice(0, 22);
}

function textsOf(entry: ArchiveEntry): Pick<SchemaObject, 'schema' | 'name' | 'definition' | 'undo'> {
  const decode = (text: string): string => Buffer.from(text, 'latin1').toString();
  const [schema, name, definition] = [decode(entry.schema), decode(entry.name), decode(entry.definition)];
  const [pattern, replacement] = UNDO[entry.kind] ?? [];
  if (pattern?.test(definition)) return { schema, name, definition, undo: definition.replace(pattern, replacement!) };
  const undo = entry.kind === 'INDEX' ? `DROP INDEX ${quoteName(schema, name)}` : decode(entry.dropStatement);
  return { schema, name, definition, undo };
}

/**
 * Adds catalog details that pg_dump's output lacks: those needed to alter objects in place, and the links between
 * partitions and their parents.
 */
function withCatalog(objects: ReadonlyMap<string, SchemaObject>, catalog: SchemaCatalog): SchemaObject[] {
  const byOid = <T extends { oid: number }>(all: readonly T[]) => new Map(all.map((each) => [each.oid, each]));
  const [tables, sequences, enums] = [byOid(catalog.tables), byOid(catalog.sequences), byOid(catalog.enums)];
  const typeMembers = byOid(catalog.typeMembers);
  const place = ({ schema, name }: { schema: string; name: string }): string => quoteName(schema, name);
  const indexes = new Map(
    catalog.attachedIndexes.flatMap((index) => [index.key, place(index)].map((id) => [id, index])),
  );
  const needed = (object: SchemaObject): SchemaObject[] => object.needs.flatMap((key) => objects.get(key) ?? []);
  return [...objects.values()].map((object): SchemaObject => {
    const { kind, key, oid, needs } = object;
    const index = indexes.get(kind === 'INDEX ATTACH' ? place(object) : key);
    if (kind === 'TABLE') return { ...object, table: tables.get(oid)! };
    if (kind === 'TYPE') {
      const memberVersions = typeMembers.get(oid)?.versions ?? {};
      return { ...object, memberVersions, ...(enums.has(oid) && { enumType: enums.get(oid)! }) };
    }
    if (kind === 'SEQUENCE' && object.definition.startsWith('CREATE')) {
      // A sequence depends only on its schema. It survives a DROP of its table, because OWNED BY is removed first.
      const schemas = needed(object).filter((each) => each.kind === 'SCHEMA');
      return { ...object, sequence: sequences.get(oid)!, needs: schemas.map((each) => each.key) };
    }
    if (kind === 'SEQUENCE OWNED BY')
      return { ...object, needs: [...needs, ...needed(object).flatMap((s) => s.needs)] };
    if (kind === 'TABLE ATTACH') {
      const partition = needed(object).find((each) => place(each) === place(object))!;
      const parents = (tables.get(partition.oid)?.parents ?? []).map(relationKey);
      return { ...object, partition: partition.key, needs: [...needs, ...parents] };
    }
    if (index === undefined) return object;
    if (kind === 'INDEX ATTACH') return { ...object, needs: [...needs, index.key, index.parentKey] };
    return { ...object, parentIndex: index.parentKey, partition: relationKey(index.table) };
  });
}

/**
 * Moves each ATTACH PARTITION behind the indexes. Attached earlier, a new partition would get indexes from its parent,
 * under names of Postgres' choice. NOT VALID constraints follow the attachments, because partitions must inherit them.
 */
function attachLast(objects: readonly SchemaObject[]): SchemaObject[] {
  const attachments = objects.filter(({ kind }) => kind === 'TABLE ATTACH');
  const others = objects.filter(({ kind }) => kind !== 'TABLE ATTACH');
  const end = others.findLastIndex((object) => isIndex(object) || !object.isPostData) + 1;
  const early = others.slice(0, end);
  const late = new Set<string>();
  for (const { key, kind, definition, needs, isPostData } of early) {
    const isUnvalidated = isPostData && / NOT VALID;\s*$/.test(definition);
    if (kind === 'INDEX ATTACH' || isUnvalidated || needs.some((each) => late.has(each))) late.add(key);
  }
  return [
    ...early.filter(({ key }) => !late.has(key)),
    ...attachments.map((object) => ({ ...object, isPostData: true })),
    ...early.filter(({ key }) => late.has(key)),
    ...others.slice(end),
  ];
}
