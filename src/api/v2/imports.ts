/** Imports of a stopped cluster's data directory, and of a single database from a server or a dump. */
import type { Static } from 'typebox';
import { branch } from './branches.ts';
import { connectionDetails, endpoint } from './endpoints.ts';
import { enumOf, list, object, record } from './json-schema.ts';
import { operation } from './operations.ts';
import { project } from './projects.ts';
import { buildName, displayName, id, identifier } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { bytes, flag, neonObject, risk, text, time } from './values.ts';

const dataImport = record(
  {
    id: text,
    project_id: text,
    branch_id: text,
    data_directory: text,
    state: enumOf('importing', 'starting', 'finished', 'failed'),
    notes: list(text),
    created_at: time,
    updated_at: time,
  },
  { error: text, done_bytes: bytes, total_bytes: bytes },
);
export type DataImport = Static<typeof dataImport>;

const dataImportStarted = record({
  import: dataImport,
  project: neonObject(project, 'The project'),
  operations: list(neonObject(operation, 'An operation')),
  branch: neonObject(branch, 'The branch'),
  endpoints: list(neonObject(endpoint, 'An endpoint')),
});

const dataImportResponse = record(
  { import: dataImport },
  { connection_uris: list(neonObject(connectionDetails, 'Connection details')) },
);
export type DataImportResponse = Static<typeof dataImportResponse>;

const dataImportRequest = object(
  {
    /** The Postgres data directory to import, as an absolute path on the pageserver's machine. */
    data_directory: { type: 'string', pattern: '^/', maxLength: 4096 } as const,
    name: displayName,
    pg_build: buildName,
    /** The role that owns the project. If the imported cluster already has this role, it gets a new password. */
    role_name: identifier,
    /** If true, the new project is not deleted when the imported Postgres cluster fails to start. */
    keep: flag,
  },
  ['data_directory'],
);
export type DataImportOptions = Static<typeof dataImportRequest>;

const databaseImport = record(
  { id: text, name: text, state: enumOf('receiving', 'running', 'finished', 'failed'), started_at: time },
  {
    finished_at: time,
    progress: text,
    error: text,
    project_id: text,
    branch_id: text,
    notes: list(text),
    risks: list(risk),
  },
);
export type DatabaseImport = Static<typeof databaseImport>;

const databaseImportResponse = record({ import: databaseImport });

const databaseImportList = record({ imports: list(databaseImport) });

const databaseImportRequest = object(
  {
    name: displayName,
    /** The Postgres server to import from. If absent, the caller must upload a dump file next. */
    connection_string: { type: 'string', minLength: 1, maxLength: 10_000 } as const,
    /** The project to import into. If absent, a new project is created. */
    project_id: id,
    branch_id: id,
    /** It may be omitted if the branch has only one database. */
    database_name: identifier,
    into_nonempty: flag,
  },
  [],
);
export type DatabaseImportOptions = Static<typeof databaseImportRequest>;

const importedGrant = object(
  {
    action: enumOf('GRANT', 'REVOKE'),
    privileges: {
      type: 'string',
      pattern: '^[A-Z]+(,[A-Z]+)*$',
      maxLength: 200,
      description: 'a list such as SELECT,INSERT',
    } as const,
    kind: enumOf('PARAMETER', 'FUNCTION', 'PROCEDURE', 'TABLE', 'SEQUENCE', 'TYPE', 'SCHEMA', 'FOREIGN DATA WRAPPER'),
    /** The object, as pg_dump names it. */
    name: { type: 'string', minLength: 1, maxLength: 10_000 } as const,
    /** `public` stands for all roles. */
    role_name: identifier,
    grant_option: flag,
  },
  ['action', 'privileges', 'kind', 'name', 'role_name'],
);
export type ImportedGrant = Static<typeof importedGrant>;
/** Resolves to whether each grant was applied in full. */
export type ApplyGrants = (grants: readonly ImportedGrant[]) => Promise<readonly boolean[]>;

const sizeDigits = { type: 'string', pattern: '^[0-9]{1,15}$', description: 'a number of bytes' } as const;

export const importRoutes = {
  'POST /projects/import': {
    action: 'platform.manage',
    summary: 'Create a project from the data directory of a stopped cluster. The import runs in the background.',
    body: object({ import: dataImportRequest }, ['import']),
    status: 201,
    response: dataImportStarted,
  },
  'GET /imports/:import': {
    action: 'platform.manage',
    summary: 'Get the status of a data directory import. A finished import includes connection details.',
    response: dataImportResponse,
  },
  'DELETE /imports/:import': {
    action: 'platform.manage',
    summary: 'Cancel a data directory import',
    response: record({ import: dataImport }),
  },
  'GET /database_imports': {
    action: 'platform.read',
    summary: 'List database imports from servers and dump files, newest first',
    response: databaseImportList,
  },
  'POST /database_imports': {
    action: 'platform.manage',
    summary:
      'Import a database into a new project or an existing branch. The import runs in the background. ' +
      'Without a connection string, the import waits for a dump upload.',
    body: object({ import: databaseImportRequest }, ['import']),
    status: 201,
    response: databaseImportResponse,
  },
  'PUT /database_imports/:import/dump': {
    action: 'platform.manage',
    summary: 'Upload part of a dump as application/octet-stream. The import starts after the last part.',
    query: object({ offset: sizeDigits, size: sizeDigits }, ['offset', 'size']),
    hasBinaryBody: true,
    response: databaseImportResponse,
  },
  'DELETE /database_imports/:import': {
    action: 'platform.manage',
    summary: 'Cancel a running import and discard its data, or remove a completed import from the list',
    response: databaseImportResponse,
  },
  'POST /projects/:project/branches/:branch/databases/:database/imported_grants': {
    action: 'platform.manage',
    operation: 'import_grants',
    summary: "Restore an import's privileges on custom settings and on members of extensions",
    body: object({ grants: list(importedGrant) }, ['grants']),
    response: record({ applied: list(flag) }),
  },
} satisfies RouteTable;
