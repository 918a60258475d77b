/**
 * Decodes the leading columns of system catalogs, which have fixed offsets (src/include/catalog/pg_*.h). Most begin
 * with a u32 OID and a name of 64 bytes. That is enough to name an object. A diff asks Postgres for the details.
 */
import { crc32c } from '../../../base/crc32c.ts';
import type { PgVersion } from '../../../postgres/version.ts';

export type ObjectId = readonly [catalog: number, id: number];

export interface CatalogRow {
  /** Identifies the object within its catalog. */
  readonly id: number;
  /** For example `table` or `function`. Empty for an object that only accompanies another. */
  readonly kind: string;
  readonly name: string;
  /** The OID of the object's schema, or 0. */
  readonly schema: number;
  /** The OID of the relation that the object is a part of, or 0. For pg_inherits, that of the parent. */
  readonly relation: number;
  /** For a relation, its file number. It is 0 if there is no file, or if pg_filenode.map has the number. */
  readonly file: number;
  /** For a database, the number of its encoding. */
  readonly encoding?: number;
  /** For an object that belongs to one database but is in a shared catalog, the OID of that database. */
  readonly database?: number;
  /** For a row that is only a detail of another object, such as its comment: that object. */
  readonly owner?: ObjectId;
  /** For an object without a name, the objects that identify it. */
  readonly namedBy?: readonly ObjectId[];
  /** True if the object is created and dropped as a part of another. */
  readonly isImplicit?: boolean;
  /** Differs if any column does. */
  readonly checksum: number;
}

type Fields = Partial<Omit<CatalogRow, 'name'> & { readonly name: Buffer }>;
type Decode = (data: Buffer, version: PgVersion) => Fields | undefined;

export const PG_DATABASE = 1262;
export const PG_CLASS = 1259;
export const PG_ATTRIBUTE = 1249;
export const PG_NAMESPACE = 2615;
export const PG_INHERITS = 2611;
export const PG_LARGEOBJECT = 2613;
export const PG_TYPE = 1247;

const [PG_PROC, PG_LANGUAGE, PG_EXTENSION] = [1255, 2612, 3079];
const [PG_FOREIGN_SERVER, PG_OPFAMILY, PG_TS_CONFIG, PG_PUBLICATION] = [1417, 2753, 3602, 6104];
const [PG_SHDESCRIPTION, PG_DB_ROLE_SETTING, PG_SUBSCRIPTION] = [2396, 2964, 6100];

const NAME_BYTES = 64;
const DEFAULT_ACL_KINDS: Readonly<Record<string, string>> = {
  ...{ r: 'tables', S: 'sequences', f: 'functions', T: 'types', n: 'schemas', L: 'large objects' },
};
const RELATION_KINDS: Readonly<Record<string, string>> = {
  ...{ r: 'table', p: 'partitioned table', f: 'foreign table', v: 'view', m: 'materialized view' },
  ...{ i: 'index', I: 'index', S: 'sequence', c: 'type' },
};

/** By the catalog's OID. A function returns undefined for a row that the history ignores, as of a temporary table. */
const CATALOGS: Readonly<Record<number, Decode>> = {
  [PG_CLASS]: (data, version) => {
    // Postgres 18 adds relallfrozen before relpersistence and relkind.
    const at = version >= 18 ? 118 : 114;
    const [kind = '', file] = [RELATION_KINDS[letter(data, at + 1)], data.readUInt32LE(88)];
    return letter(data, at) === 't' ? undefined : { ...inSchema(kind, data), file };
  },
  [PG_ATTRIBUTE]: (data, version) => {
    const [relation, number] = [data.readUInt32LE(0), data.readUInt16LE(version >= 16 ? 74 : 78)];
    return { id: relation * 2 ** 16 + number, kind: 'column', name: nameAt(data, 4), relation };
  },
  [PG_NAMESPACE]: (data) => ({ kind: 'schema', name: nameAt(data, 4) }),
  [PG_INHERITS]: (data) => ({ kind: 'partition', relation: data.readUInt32LE(4) }),
  [PG_DATABASE]: (data) => ({
    ...named('database', data),
    database: data.readUInt32LE(0),
    encoding: data.readUInt32LE(72),
  }),
  [PG_SUBSCRIPTION]: (data) => ({ ...named('subscription', data, 16), database: data.readUInt32LE(4) }),
  // Without the settings of roles
  [PG_DB_ROLE_SETTING]: (data) => (data.readUInt32LE(4) === 0 ? detailOf(PG_DATABASE, data, 0) : undefined),
  [PG_SHDESCRIPTION]: (data) => ({ ...detailOf(data.readUInt32LE(4), data, 0), kind: 'comment' }),
  // Without arrays. A row type belongs to its relation.
  [PG_TYPE]: (data) => ({
    ...inSchema(data.readUInt32LE(92) === 0 ? 'type' : '', data),
    ...(letter(data, 79) === 'c' && detailOf(PG_CLASS, data, 84)),
    isImplicit: letter(data, 79) === 'm',
  }),
  [PG_PROC]: (data) => inSchema('function', data),
  // pg_attrdef, pg_sequence and pg_foreign_table
  2604: (data) => detailOf(PG_CLASS, data, 4),
  2224: (data) => detailOf(PG_CLASS, data, 0),
  3118: (data) => detailOf(PG_CLASS, data, 0),
  // pg_index, only for CLUSTER ON and REPLICA IDENTITY USING INDEX
  2610: (data) => {
    const checksum = 2 * data[17]! + data[22]!;
    return checksum === 0 ? undefined : { ...detailOf(PG_CLASS, data, 4), checksum };
  },
  // pg_rewrite, which also has the query of a view
  2618: (data) =>
    nameAt(data, 4).toString() === '_RETURN'
      ? detailOf(PG_CLASS, data, 68)
      : { ...named('rule', data), relation: data.readUInt32LE(68) },
  // pg_constraint. Postgres 18 adds NOT NULL constraints, and conenforced before conrelid.
  2606: (data, version) => {
    const relation = data.readUInt32LE(version >= 18 ? 80 : 76);
    return { ...inSchema('constraint', data), relation, isImplicit: letter(data, 72) === 'n' };
  },
  // pg_trigger, without the triggers of foreign keys
  2620: (data) => ({ kind: data[83] === 0 ? 'trigger' : '', name: nameAt(data, 12), relation: data.readUInt32LE(4) }),
  [PG_EXTENSION]: (data) => named('extension', data),
  // pg_policy
  3256: (data) => ({ kind: 'policy', name: nameAt(data, 4), relation: data.readUInt32LE(68) }),
  // pg_enum
  3501: (data) => ({ kind: 'enum label', name: nameAt(data, 12) }),
  // pg_statistic_ext
  3381: (data) => ({ ...named('statistics', data, 8), relation: data.readUInt32LE(4) }),
  // pg_collation, pg_conversion and pg_operator
  3456: (data) => inSchema('collation', data),
  2607: (data) => inSchema('conversion', data),
  2617: (data) => inSchema('operator', data),
  // pg_aggregate
  2600: (data) => detailOf(PG_PROC, data, 0),
  // pg_am, pg_opclass, pg_amop and pg_amproc
  2601: (data) => named('access method', data),
  2616: (data) => inSchema('operator class', data, 8),
  [PG_OPFAMILY]: (data) => inSchema('operator family', data, 8),
  2602: (data) => detailOf(PG_OPFAMILY, data, 4),
  2603: (data) => detailOf(PG_OPFAMILY, data, 4),
  // pg_ts_dict, pg_ts_parser, pg_ts_template and pg_ts_config_map
  3600: (data) => inSchema('text search dictionary', data),
  3601: (data) => inSchema('text search parser', data),
  3764: (data) => inSchema('text search template', data),
  [PG_TS_CONFIG]: (data) => inSchema('text search configuration', data),
  3603: (data) => ({ ...detailOf(PG_TS_CONFIG, data, 0), id: partId(data, 0, 256 * data[4]! + data[8]!) }),
  // pg_publication_rel and pg_publication_namespace
  [PG_PUBLICATION]: (data) => named('publication', data),
  6106: (data) => detailOf(PG_PUBLICATION, data, 4),
  6237: (data) => detailOf(PG_PUBLICATION, data, 4),
  // pg_foreign_data_wrapper and pg_user_mapping
  2328: (data) => named('foreign-data wrapper', data),
  [PG_FOREIGN_SERVER]: (data) => named('server', data),
  1418: (data) => ({ kind: 'user mapping', namedBy: [idAt(PG_FOREIGN_SERVER, data, 8)] }),
  // pg_event_trigger, pg_cast and pg_transform
  3466: (data) => named('event trigger', data),
  [PG_LANGUAGE]: (data) => named('language', data),
  2605: (data) => ({ kind: 'cast', namedBy: [idAt(PG_TYPE, data, 4), idAt(PG_TYPE, data, 8)] }),
  3576: (data) => ({ kind: 'transform', namedBy: [idAt(PG_TYPE, data, 4), idAt(PG_LANGUAGE, data, 8)] }),
  // pg_default_acl
  826: (data) => {
    const name = Buffer.from(DEFAULT_ACL_KINDS[letter(data, 12)] ?? '');
    return { kind: 'default privileges', name, schema: data.readUInt32LE(8) };
  },
  // pg_description and pg_seclabel
  2609: (data) => remark('comment', data),
  3596: (data) => remark('security label', data),
  // pg_depend, only for members of extensions, DEPENDS ON EXTENSION, and the OWNED BY of a sequence
  2608: (data) => {
    const [catalog, type] = [data.readUInt32LE(0), letter(data, 24)];
    const id = partId(data, 4, data.readUInt16LE(16) + data.readUInt16LE(20));
    if (type === 'e') return { ...detailOf(PG_EXTENSION, data, 16), id };
    const isOwned = type === 'a' && catalog === PG_CLASS && data.readUInt32LE(20) !== 0;
    return type === 'x' || isOwned ? { ...detailOf(catalog, data, 4), id } : undefined;
  },
};

export const SHARED_CATALOGS = [PG_DATABASE, PG_SHDESCRIPTION, PG_DB_ROLE_SETTING, PG_SUBSCRIPTION];

/** The catalogs that each database has. */
export const DATABASE_CATALOGS = Object.keys(CATALOGS)
  .map(Number)
  .filter((oid) => !SHARED_CATALOGS.includes(oid));

export function decodeCatalogRow(
  catalog: number,
  data: Buffer,
  version: PgVersion,
  decodeName: (bytes: Buffer) => string,
): CatalogRow | undefined {
  const fields = CATALOGS[catalog]!(data, version);
  const common = { id: data.readUInt32LE(0), kind: '', schema: 0, relation: 0, file: 0 };
  return fields && { ...common, checksum: crc32c(data), ...fields, name: fields.name ? decodeName(fields.name) : '' };
}

function named(kind: string, data: Buffer, at = 4): Fields {
  return { kind, name: nameAt(data, at) };
}

function inSchema(kind: string, data: Buffer, at = 4): Fields {
  return { ...named(kind, data, at), schema: data.readUInt32LE(at + NAME_BYTES) };
}

/** For a row whose change is reported as a change of the object whose OID is at `at`. */
function detailOf(catalog: number, data: Buffer, at: number): Fields {
  const owner = idAt(catalog, data, at);
  return { kind: 'definition', owner, relation: catalog === PG_CLASS ? owner[1] : 0 };
}

/** For a row that begins with an object's OID, its catalog and a column number. */
function remark(kind: string, data: Buffer): Fields {
  return { ...detailOf(data.readUInt32LE(4), data, 0), kind, id: partId(data, 0, data.readUInt16LE(8)) };
}

function idAt(catalog: number, data: Buffer, at: number): ObjectId {
  return [catalog, data.readUInt32LE(at)];
}

/** Identifies one of several rows that belong to the OID at `at`. */
function partId(data: Buffer, at: number, number: number): number {
  return data.readUInt32LE(at) * 2 ** 16 + (number % 2 ** 16);
}

function nameAt(data: Buffer, at: number): Buffer {
  return data.subarray(at, Math.min(data.indexOf(0, at), at + NAME_BYTES));
}

function letter(data: Buffer, at: number): string {
  return String.fromCharCode(data[at]!);
}
