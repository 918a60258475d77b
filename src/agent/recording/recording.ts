/**
 * Starts and finishes the recording of a compute's sessions. The whole state is one file in the compute's directory
 * (events.ts), so a recording survives a suspend that keeps the cache, and is lost with the directory.
 */
import { open, rm } from 'node:fs/promises';
import type { Client } from 'pg';
import type { Recording } from '../../api/v2/rehearsal/recordings.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import { ADMIN_DATABASE } from '../../compute/admin/admin.ts';
import { withAdminSession } from '../../compute/admin/admin-sessions.ts';
import type { Compute } from '../../compute/compute.ts';
import { rollBackPrepared } from '../../postgres/joint-commit.ts';
import type { Catalog, RecordedDatabase, RecordedEvent } from './events.ts';
import { readTableShapes } from './nonblocking/table-shapes.ts';
import type { Migration } from './nonblocking/target.ts';
import { Report } from './report.ts';

/** The size of the recording file at which the shim stops appending events. */
const FILE_BYTES_MAX = 64 << 20;
const SESSION_END_TIMEOUT_MS = 10_000;

const DATABASES = `SELECT oid::int8::float8 AS oid, datname AS name FROM pg_database
  WHERE datallowconn AND datconnlimit <> -2 AND datname NOT IN ('template0', 'template1')`;

const RELATIONS = `
  SELECT coalesce(json_object_agg(c.oid, json_build_object(
      'name', format('%I.%I', nspname, c.relname),
      'kind', c.relkind,
      'table', coalesce(toasted.oid, indrelid, c.oid)::int8,
      'file', c.relfilenode::int8,
      'parent', (SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid AND c.relispartition),
      'isUnlogged', c.relpersistence = 'u',
      'rowsPerPage', CASE WHEN c.reltuples > 0 THEN c.reltuples / nullif(c.relpages, 0) END,
      'uniqueColumns', CASE WHEN indisunique THEN indnkeyatts END,
      'toastBytes', pg_relation_size(nullif(c.reltoastrelid, 0)),
      'bytes', CASE WHEN c.relkind IN ('r', 'm')
        THEN coalesce(pg_relation_size(c.oid), 0) + coalesce(pg_relation_size(nullif(c.reltoastrelid, 0)), 0) ELSE 0 END
    )), '{}') AS relations
  FROM pg_class AS c
    JOIN pg_namespace AS n ON n.oid = c.relnamespace
    LEFT JOIN pg_index ON indexrelid = c.oid
    LEFT JOIN pg_class AS toasted ON toasted.reltoastrelid = coalesce(indrelid, c.oid)
  WHERE c.oid >= 16384 AND c.relpersistence <> 't' AND c.relkind <> 'c'`;

const SESSIONS = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND usesysid <> 10";

export async function startRecording(compute: Compute, rollsBackPrepared = false): Promise<void> {
  await withAdminSession(compute.adminAddress, ADMIN_DATABASE, async (admin) => {
    // End the sessions twice: first because their locks could block the reading of table sizes, and again because a
    // session that logs in before the file exists is not recorded.
    await endSessions(admin);
    if (rollsBackPrepared) await rollBackPrepared(admin, (database) => compute.openSession(database));
    const catalog: Record<number, RecordedDatabase> = {};
    for (const { oid, name } of (await admin.query<{ oid: number; name: string }>(DATABASES)).rows) {
      const shapes = await withAdminSession(compute.adminAddress, name, readTableShapes);
      catalog[oid] = { name, relations: await readRelations(compute, name), shapes };
    }
    compute.createRecording(JSON.stringify(catalog));
    await endSessions(admin);
  });
}

export async function finishRecording(compute: Compute): Promise<Recording> {
  await using file = await open(compute.recordingFile).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOENT') throw error;
    const causes = 'none was started, or it was lost because the compute crashed, moved or ran out of disk space';
    throw new StrataError('conflict', `endpoint ${compute.spec.endpointId} has no recording: ${causes}`);
  });
  await withAdminSession(compute.adminAddress, ADMIN_DATABASE, endSessions);
  const { size, nlink } = await file.stat();
  await rm(compute.recordingFile, { force: true });
  if (nlink === 0) throw new StrataError('conflict', 'the recording is incomplete: check the disk, and try again');
  if (size >= FILE_BYTES_MAX) {
    const next = 'rehearse fewer statements, and load data with COPY or with multi-row INSERT statements';
    throw new StrataError('bad-request', `the recording reached its limit of ${formatBytes(FILE_BYTES_MAX)}: ${next}`);
  }
  let report: Report | undefined;
  const texts: string[] = [];
  for await (const line of linesOf(file.createReadStream({ end: size - 1, autoClose: false, encoding: 'utf8' }))) {
    if (report === undefined) {
      report = new Report(JSON.parse(line) as Catalog);
      continue;
    }
    const event = JSON.parse(line) as RecordedEvent;
    report.add(event);
    if (event.kind === 'statement') texts.push(event.sql);
  }
  const recording = report!.finish();
  return recording.longest_lock_ms === 0 ? recording : withAdvice(compute, recording, report!.catalog, texts);
}

async function withAdvice(
  compute: Compute,
  recording: Recording,
  catalog: Catalog,
  texts: string[],
): Promise<Recording> {
  // Load the parser only if there is a lock to avoid.
  const { loadParser, nonblockingAdvice } = await import('./nonblocking/nonblocking-sql.ts');
  await loadParser();
  const { rows } = await withAdminSession(compute.adminAddress, ADMIN_DATABASE, (admin) =>
    admin.query<{ oid: number; name: string }>(DATABASES),
  );
  const migrations = new Map<string, Migration>();
  for (const { oid, name } of rows) {
    const statements = recording.statements.filter(({ database }) => database === catalog[oid]?.name);
    if (statements.length === 0) continue;
    const after = await withAdminSession(compute.adminAddress, name, readTableShapes);
    migrations.set(catalog[oid]!.name, { before: catalog[oid]!.shapes ?? [], after, statements, texts });
  }
  const statements = recording.statements.map((statement) => {
    const migration = migrations.get(statement.database);
    return migration && !statement.error ? { ...statement, ...nonblockingAdvice(statement, migration) } : statement;
  });
  return { ...recording, statements };
}

export async function readRelations(compute: Compute, database: string): Promise<RecordedDatabase['relations']> {
  const { rows } = await withAdminSession(compute.adminAddress, database, (client) =>
    client.query<Pick<RecordedDatabase, 'relations'>>(RELATIONS),
  );
  const { relations } = rows[0]!;
  // A partitioned table has the size of its partitions.
  for (const { kind, bytes, parent } of Object.values(relations)) {
    for (let oid = kind === 'r' ? parent : null; oid && relations[oid]; oid = relations[oid]!.parent) {
      relations[oid] = { ...relations[oid]!, bytes: relations[oid]!.bytes + bytes };
    }
  }
  return relations;
}

/** Splits only at line feeds. Node's readline also splits at U+2028 and U+2029, which JSON does not escape. */
async function* linesOf(chunks: AsyncIterable<string>): AsyncGenerator<string> {
  let rest = '';
  for await (const chunk of chunks) {
    const lines = chunk.split('\n');
    lines[0] = rest + lines[0]!;
    rest = lines.pop()!;
    yield* lines;
  }
  if (rest !== '') yield rest;
}

/** Ends the users' sessions, and waits until they have released their locks. */
async function endSessions(admin: Client): Promise<void> {
  await admin.query(`SELECT pg_terminate_backend(pid) ${SESSIONS}`);
  await admin.query(`SELECT pg_terminate_backend(pid, ${SESSION_END_TIMEOUT_MS}) ${SESSIONS}`);
}
