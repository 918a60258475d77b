/**
 * Decodes the leading columns of system catalogs, which have fixed offsets (src/include/catalog/pg_*.h). Most begin
 * with a u32 OID and a name of 64 bytes. That is enough to name an object. A diff asks Postgres for the details.
 */
import { crc32c } from '../../../base/crc32c.ts';
import type { PgVersion } from '../../../postgres/version.ts';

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

const NAME_BYTES = 64;
const RELATION_KINDS: Readonly<Record<string, string>> = {
  ...{ r: 'table', p: 'partitioned table', f: 'foreign table', v: 'view', m: 'materialized view' },
  ...{ i: 'index', I: 'index', S: 'sequence', c: 'type' },
};

/** By the catalog's OID. A function returns undefined for a temporary relation. */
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
  [PG_DATABASE]: (data) => ({ kind: 'database', name: nameAt(data, 4), encoding: data.readUInt32LE(72) }),
  // pg_type, without row types, multiranges and arrays
  1247: (data) => inSchema('cm'.includes(letter(data, 79)) || data.readUInt32LE(92) !== 0 ? '' : 'type', data),
  // pg_proc
  1255: (data) => inSchema('function', data),
  // pg_attrdef and pg_rewrite, which are reported as a change of their relation
  2604: (data) => ({ kind: 'definition', relation: data.readUInt32LE(4) }),
  2618: (data) => ({ kind: 'definition', relation: data.readUInt32LE(68) }),
  // pg_constraint, without NOT NULL constraints. Postgres 18 adds conenforced before conrelid.
  2606: (data, version) => {
    const relation = data.readUInt32LE(version >= 18 ? 80 : 76);
    return { ...inSchema(letter(data, 72) === 'n' ? '' : 'constraint', data), relation };
  },
  // pg_trigger, without the triggers of foreign keys
  2620: (data) => ({ kind: data[83] === 0 ? 'trigger' : '', name: nameAt(data, 12), relation: data.readUInt32LE(4) }),
  // pg_extension
  3079: (data) => ({ kind: 'extension', name: nameAt(data, 4) }),
  // pg_policy
  3256: (data) => ({ kind: 'policy', name: nameAt(data, 4), relation: data.readUInt32LE(68) }),
  // pg_enum
  3501: (data) => ({ kind: 'enum label', name: nameAt(data, 12) }),
};

/** The catalogs that each database has. */
export const DATABASE_CATALOGS = Object.keys(CATALOGS)
  .map(Number)
  .filter((oid) => oid !== PG_DATABASE);

export function decodeCatalogRow(
  catalog: number,
  data: Buffer,
  version: PgVersion,
  decodeName: (bytes: Buffer) => string,
): CatalogRow | undefined {
  const fields = CATALOGS[catalog]!(data, version);
  const common = { id: data.readUInt32LE(0), kind: '', schema: 0, relation: 0, file: 0 };
  return fields && { ...common, ...fields, name: fields.name ? decodeName(fields.name) : '', checksum: crc32c(data) };
}

function inSchema(kind: string, data: Buffer): Fields {
  return { kind, name: nameAt(data, 4), schema: data.readUInt32LE(68) };
}

function nameAt(data: Buffer, at: number): Buffer {
  return data.subarray(at, Math.min(data.indexOf(0, at), at + NAME_BYTES));
}

function letter(data: Buffer, at: number): string {
  return String.fromCharCode(data[at]!);
}
