import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { BRANCH_RULES_PATH, branchRulesReference } from '../../../tools/branch-rules-reference.ts';
import type { Branch } from '../v2/branches.ts';
import { allows } from '../v2/client-helpers.ts';
import type { Route } from '../v2/route.ts';
import { ROUTES } from '../v2/routes.ts';
import { refusal, type Trait } from './branch-rules.ts';

test('the reference page shows the current table', () => {
  assert.equal(readFileSync(BRANCH_RULES_PATH, 'utf8'), branchRulesReference(), 'run tools/branch-rules-reference.ts');
});

test('each route that names a branch only in its body was reviewed', () => {
  const names = Object.entries<Route>(ROUTES)
    .filter(([, route]) => route.operation === undefined && /(branch|parent)_id"/.test(JSON.stringify(route.body)))
    .map(([name]) => name.replace('/projects/:project', ''));
  // Before you add a route here, make its handler call requireAllowed, unless it works on every branch.
  assert.deepEqual(names.toSorted(), [
    'POST /api_keys',
    'POST /branch_anonymized',
    'POST /branches',
    'POST /database_imports',
    'POST /endpoints',
    'POST /masked_branches',
    'POST /merge_request_previews',
    'POST /merge_requests',
    'POST /operations',
    'POST /organizations/:organization/api_keys',
    'POST /snapshots/:snapshot/restore',
  ]);
});

test('a client tolerates a platform that reports no refusals, or an unknown trait', () => {
  assert(allows({ name: 'main' } as Branch, 'restore'));
  assert.match(refusal('restore', 'archived' as Trait, 'branch main').message, /because it is archived/);
});
