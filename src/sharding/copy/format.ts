/** Derives the row format and the shard key's position from the options of `COPY ... FROM STDIN`. */
import type { CopyStmt, Node } from 'libpg-query';
import { contains, names } from '../parse.ts';
import { Rejection } from '../rejection.ts';
import type { Relation } from '../schema/catalog.ts';

export interface CopyFormat {
  readonly kind: 'text' | 'csv' | 'binary';
  readonly columnCount: number;
  /** The 0-based position of the shard key among a row's fields. */
  readonly keyIndex: number;
  readonly hasHeader: boolean;
  /** The delimiter, quote and escape characters, as ASCII codes. */
  readonly delimiter: number;
  readonly quote: number;
  readonly escape: number;
  readonly nullMarker: string;
  readonly defaultMarker: string | null;
  /** Whether FORCE_NULL and FORCE_NOT_NULL apply to the key. */
  readonly forceNull: boolean;
  readonly forceNotNull: boolean;
}

const OPTIONS = new Set([
  ...['format', 'freeze', 'delimiter', 'null', 'default', 'header', 'quote', 'escape'],
  ...['force_null', 'force_not_null', 'encoding', 'on_error', 'log_verbosity'],
]);

/**
 * Derives the row format of a COPY into a table whose shard key is the column `key`. Throws a `Rejection` (ST-S011) for
 * options that would behave differently on shards than on one Postgres. Other invalid options are left for Postgres to
 * report.
 */
export function copyFormat(copy: CopyStmt, table: Relation, key: string): CopyFormat {
  const options = optionsOf(copy);
  const text = (name: string): string | undefined => (options.has(name) ? textOf(name, options.get(name)) : undefined);
  const character = (name: string, byDefault: string, forbidden: string): number => {
    const value = text(name) ?? byDefault;
    if (Buffer.byteLength(value) !== 1 || forbidden.includes(value)) throw unsupported(name, value);
    return value.charCodeAt(0);
  };
  const hasKey = (name: string): boolean => {
    const columns = options.get(name);
    return (
      columns !== undefined && ('A_Star' in columns || ('List' in columns && names(columns.List.items).includes(key)))
    );
  };

  const kind = text('format') ?? 'text';
  if (kind !== 'text' && kind !== 'csv' && kind !== 'binary') throw unsupported('format', kind);
  const encoding = text('encoding') ?? 'utf8';
  if (!/^(?:utf8|unicode)$/i.test(encoding.replaceAll(/[-_ ]/g, ''))) throw unsupported('encoding', encoding);
  const onError = text('on_error') ?? 'stop';
  if (onError.toLowerCase() !== 'stop') throw unsupported('on_error', onError);
  const header = options.has('header') && options.get('header') === undefined ? 'true' : (text('header') ?? 'false');
  if (!/^(?:true|on|1|match|false|off|0)$/i.test(header)) throw unsupported('header', header);
  // Reject HEADER MATCH together with DEFAULT. If a column name in the header equals the DEFAULT marker, Postgres
  // applies the default to the first row. Each shard has its own first row, so the result would differ from that of an
  // unsharded server.
  if (header.toLowerCase() === 'match' && options.has('default')) {
    throw new Rejection('ST-S011', 'COPY with both HEADER MATCH and DEFAULT is not supported');
  }
  // Reject function calls in COPY's WHERE clause. A function could read other rows or keep state between rows, and each
  // shard sees only some of the rows.
  if (contains(copy.whereClause, 'FuncCall')) {
    throw new Rejection('ST-S011', 'a function call in the WHERE condition of COPY is not supported');
  }

  const columns = copy.attlist
    ? names(copy.attlist)
    : table.columns.filter(({ isGenerated }) => !isGenerated).map(({ name }) => name);
  if (!columns.includes(key)) throw new Rejection('ST-S003', `the COPY into ${table.name} has no column ${key}`);
  // Reject `\` and `.` as the quote character. Before Postgres 18, the end-of-data marker `\.` is recognized even if
  // one of its two characters is the quote character.
  const quote = character('quote', '"', '\r\n\\.');
  return {
    kind,
    columnCount: columns.length,
    keyIndex: columns.indexOf(key),
    hasHeader: /^(?:true|on|1|match)$/i.test(header),
    delimiter: character('delimiter', kind === 'csv' ? ',' : '\t', '\r\n'),
    quote,
    escape: character('escape', String.fromCharCode(quote), '\r\n'),
    nullMarker: text('null') ?? (kind === 'csv' ? '' : '\\N'),
    defaultMarker: text('default') ?? null,
    forceNull: hasKey('force_null'),
    forceNotNull: hasKey('force_not_null'),
  };
}

function optionsOf(copy: CopyStmt): Map<string, Node | undefined> {
  const options = new Map<string, Node | undefined>();
  for (const option of copy.options ?? []) {
    const { defname = '', arg } = 'DefElem' in option ? option.DefElem : {};
    if (!OPTIONS.has(defname)) throw new Rejection('ST-S011', `the COPY option ${defname} is not supported`);
    options.set(defname, arg);
  }
  return options;
}

function textOf(name: string, value: Node | undefined): string {
  if (value !== undefined) {
    if ('String' in value) return value.String.sval ?? '';
    if ('Integer' in value) return String(value.Integer.ival ?? 0);
    if ('Float' in value) return value.Float.fval!;
    if ('Boolean' in value) return String(value.Boolean.boolval ?? false);
  }
  throw new Rejection('ST-S011', `the COPY option ${name} needs a single value`);
}

function unsupported(name: string, value: string): Rejection {
  return new Rejection('ST-S011', `COPY with ${name.toUpperCase()} ${JSON.stringify(value)} is not supported`);
}
