/**
 * Converts an archive to a psql script, like `pg_restore -f -` (RestoreArchive in
 * src/bin/pg_dump/pg_backup_archiver.c).
 */
import { escapeIdentifier } from 'pg';
import { CliError } from '../../base/cli-error.ts';
import type { ArchiveContents, ArchiveEntry } from './archive-contents.ts';
import { ownerStatements } from './owner-statements.ts';

export interface ArchiveData {
  /** Reads an entry's data. Must be called in the order of the entries that have data. */
  readonly read: (entry: ArchiveEntry) => AsyncIterable<Buffer>;
  readonly readLargeObjects: (entry: ArchiveEntry) => AsyncIterable<LargeObject>;
}

export interface LargeObject {
  readonly oid: number;
  readonly data: AsyncIterable<Buffer>;
}

/** The kinds of archive entries that configure the session. They are emitted before all others. */
export const SESSION_KINDS = new Set(['ENCODING', 'STDSTRINGS', 'SEARCHPATH']);
const SESSION_SETTINGS =
  'SET check_function_bodies = false;\nSET xmloption = content;\n' +
  'SET client_min_messages = warning;\nSET row_security = off;\n';
/** The write mode flag of `lo_open()`. */
const INV_WRITE = 0x20000;
const LARGE_OBJECT_PIECE = 1 << 18;
/** How pg_dump ends the data of a table (dumpTableData_copy and dumpTableData_insert in src/bin/pg_dump/pg_dump.c). */
const END_OF_COPY = /\n\\\.\n*$/;
const END_OF_INSERTS = /(?:^|;)\n\n\n$/;
const TAIL_SIZE = 8;

export async function* archiveScript({ entries }: ArchiveContents, data: ArchiveData): AsyncGenerator<Buffer> {
  for (const { kind, definition } of entries) if (SESSION_KINDS.has(kind)) yield toBytes(definition);
  yield toBytes(SESSION_SETTINGS);
  // A dump without a SEARCHPATH entry comes from an older pg_dump, which does not qualify names with their schema. For
  // such a dump, set `search_path` to the schema of each entry.
  const isQualified = entries.some(({ kind }) => kind === 'SEARCHPATH');
  const wanted = entries.filter((entry) => !SESSION_KINDS.has(entry.kind) && !isOfDatabase(entry));
  let schema = '';
  let accessMethod = '';
  for (const pass of [0, 1, 2]) {
    for (const entry of wanted) {
      if (passOf(entry) !== pass) continue;
      if (!isQualified && entry.schema !== '' && entry.schema !== schema) {
        ({ schema } = entry);
        yield toBytes(`SET search_path = ${escapeIdentifier(schema)}, pg_catalog;\n`);
      }
      if (entry.tableAccessMethod !== '' && entry.tableAccessMethod !== accessMethod) {
        accessMethod = entry.tableAccessMethod;
        yield toBytes(`SET default_table_access_method = ${escapeIdentifier(accessMethod)};\n`);
      }
      const name = entry.name.replace(/[\r\n]/g, ' ');
      yield toBytes(`\n-- Name: ${name}; Type: ${entry.kind}; Schema: -; Owner: ${entry.owner || '-'}\n`);
      if (!entry.hasData) yield toBytes(`${definitionOf(entry, entries)}\n`);
      else if (entry.kind === 'BLOBS') yield* largeObjectsScript(data.readLargeObjects(entry));
      else {
        yield toBytes(entry.copyStatement);
        yield* completeData(entry, data.read(entry));
      }
      for (const sql of ownerStatements(entry)) yield toBytes(`${sql};\n`);
    }
  }
}

/**
 * Passes on a table's data from a dump archive, and throws if it lacks pg_dump's end marker. An uncompressed data file
 * has no length or checksum, so only the marker reveals a truncation. Without this check, the SQL of the next dump
 * entry would be read as table rows.
 */
async function* completeData(entry: ArchiveEntry, chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let tail = '\n';
  for await (const chunk of chunks) {
    tail = (tail + chunk.toString('latin1', Math.max(0, chunk.length - TAIL_SIZE))).slice(-TAIL_SIZE);
    yield chunk;
  }
  if ((entry.copyStatement === '' ? END_OF_INSERTS : END_OF_COPY).test(tail)) return;
  throw new CliError(`the dump is incomplete: unexpected end of file in the data of ${entry.name}`);
}

/**
 * Returns true for an entry that describes the database itself. These are skipped, because the database already exists.
 */
export function isOfDatabase({ kind, name }: ArchiveEntry): boolean {
  if (kind === 'DATABASE' || kind === 'DATABASE PROPERTIES') return true;
  return /^(?:ACL|COMMENT|SECURITY LABEL)$/.test(kind) && name.startsWith('DATABASE ');
}

/**
 * Returns the restore phase of a dump entry: privileges come after all data, and event triggers, view refreshes and
 * statistics last.
 */
export function passOf({ kind, name }: ArchiveEntry): number {
  if (/^(?:DEFAULT )?ACL$/.test(kind)) return 1;
  const isLast = /^(?:EVENT TRIGGER|MATERIALIZED VIEW DATA|STATISTICS DATA)$/.test(kind);
  return isLast || (kind === 'COMMENT' && name.startsWith('EVENT TRIGGER ')) ? 2 : 0;
}

function definitionOf({ kind, name, definition }: ArchiveEntry, entries: readonly ArchiveEntry[]): string {
  // Do not create the schema `public`, because every database already has it.
  if (kind === 'SCHEMA' && name === 'public' && definition.startsWith('CREATE')) return '';
  // Since Postgres 17, one dump entry covers a group of large objects. It only lists their OIDs, and the group's ACL
  // entry has the grants of only the first object. Expand both into statements for each object.
  const numbers = (of: string): string[] => of.match(/\d+/g) ?? [];
  if (kind === 'BLOB METADATA' && !definition.includes('lo_create')) {
    return numbers(definition)
      .map((oid) => `SELECT pg_catalog.lo_create('${oid}');\n`)
      .join('');
  }
  const group = kind === 'ACL' ? /^LARGE OBJECTS (.*)$/.exec(name)?.[1] : undefined;
  if (group === undefined) return definition;
  const objects = entries.find((entry) => entry.kind === 'BLOB METADATA' && entry.name === group);
  return numbers(objects?.definition ?? '')
    .map((oid) => definition.replace(/ LARGE OBJECT \d+ /g, ` LARGE OBJECT ${oid} `))
    .join('');
}

async function* largeObjectsScript(objects: AsyncIterable<LargeObject>): AsyncGenerator<Buffer> {
  yield toBytes('BEGIN;\n');
  for await (const { oid, data } of objects) {
    yield toBytes(`SELECT pg_catalog.lo_open('${oid}', ${INV_WRITE});\n`);
    for await (const chunk of data) {
      for (let at = 0; at < chunk.length; at += LARGE_OBJECT_PIECE) {
        const piece = chunk.toString('hex', at, Math.min(at + LARGE_OBJECT_PIECE, chunk.length));
        yield toBytes(`SELECT pg_catalog.lowrite(0, '\\x${piece}');\n`);
      }
    }
    yield toBytes('SELECT pg_catalog.lo_close(0);\n');
  }
  yield toBytes('COMMIT;\n');
}

/**
 * Converts a string from an archive back to its bytes. Such strings are decoded as latin1, with one character per byte.
 */
function toBytes(text: string): Buffer {
  return Buffer.from(text, 'latin1');
}
