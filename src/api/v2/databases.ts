/** The databases of a branch. */
import type { Static } from 'typebox';
import { described, list, object, record } from './json-schema.ts';
import { operations } from './operations.ts';
import { identifier, shortText } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { count, text, time } from './values.ts';

export const database = record(
  {
    id: count,
    branch_id: text,
    name: text,
    owner_name: text,
    /** The role that connection strings for this database use by default. Not in Neon's API. */
    login_role: text,
    created_at: time,
    updated_at: time,
  },
  {
    application_roles: described(
      list(text),
      'If a followed source uses row-level security in this database: the login roles to which it applies',
    ),
  },
);
export type Database = Static<typeof database>;

const databaseList = record({ databases: list(database) });

const databaseChanged = record({ database, operations });

const requestFields = { name: identifier, owner_name: shortText };

export const databaseRoutes = {
  'GET /projects/:project/branches/:branch/databases': { action: 'branch.read', response: databaseList },
  'POST /projects/:project/branches/:branch/databases': {
    action: 'branch.manage',
    operation: 'change_catalog',
    body: object({ database: object(requestFields, ['name', 'owner_name']) }, ['database']),
    checksSpelling: true,
    status: 201,
    response: databaseChanged,
  },
  'GET /projects/:project/branches/:branch/databases/:database': {
    action: 'branch.read',
    response: record({ database }),
  },
  'PATCH /projects/:project/branches/:branch/databases/:database': {
    action: 'branch.manage',
    operation: 'change_catalog',
    body: object({ database: object(requestFields, []) }, ['database']),
    checksSpelling: true,
    response: databaseChanged,
  },
  'DELETE /projects/:project/branches/:branch/databases/:database': {
    action: 'branch.manage',
    operation: 'change_catalog',
    response: databaseChanged,
  },
} satisfies RouteTable;
