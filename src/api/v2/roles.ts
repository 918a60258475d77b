/** API routes and schemas for the Postgres roles of a branch. */
import type { Static } from 'typebox';
import { enumOf, list, object, record } from './json-schema.ts';
import { operations } from './operations.ts';
import { flagText, identifier, shortText } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { seenPassword } from './team/users.ts';
import { flag, text, time, risk } from './values.ts';

export const role = record(
  {
    branch_id: text,
    name: text,
    protected: flag,
    authentication_method: enumOf('password', 'no_login'),
    created_at: time,
    updated_at: time,
  },
  { password: text },
);
export type Role = Static<typeof role>;

/**
 * The response to a change of a Postgres role. It has `connection_uri` only after a password reset whose request named
 * a database. That field is not in Neon's API.
 */
const roleChanged = record({ role, operations }, { connection_uri: text });

export const roleRoutes = {
  'GET /projects/:project/branches/:branch/roles': { action: 'branch.read', response: record({ roles: list(role) }) },
  'POST /projects/:project/branches/:branch/roles': {
    action: 'branch.manage',
    operation: 'change_catalog',
    body: object({ role: object({ name: identifier, no_login: flag }, ['name']) }, ['role']),
    checksSpelling: true,
    status: 201,
    response: roleChanged,
  },
  'GET /projects/:project/branches/:branch/roles/:role': { action: 'branch.read', response: record({ role }) },
  'DELETE /projects/:project/branches/:branch/roles/:role': {
    action: 'branch.manage',
    operation: 'change_catalog',
    response: roleChanged,
  },
  'GET /projects/:project/branches/:branch/roles/:role/reveal_password': {
    action: 'branch.connect',
    operation: null,
    /** A caller who gets personal logins to the branch must set `shared`. Not in Neon's API. */
    query: object({ shared: flagText }),
    response: record({ password: text }),
  },
  'POST /projects/:project/branches/:branch/roles/:role/reset_password': {
    action: 'branch.connect',
    operation: 'reset_password',
    query: object({ database_name: shortText }),
    response: roleChanged,
  },
  'POST /separate_passwords': {
    action: 'platform.manage',
    summary:
      'Replace each password that a branch shares with another, in all projects. Default branches keep theirs. ' +
      'So do protected and followed branches, unless you accept their `risks`.',
    response: record({ passwords: list(seenPassword), risks: list(risk) }),
  },
} satisfies RouteTable;
