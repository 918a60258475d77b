import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { BodyOf, ParamsOf, QueryOf, ResponseOf } from './routes.ts';

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;

// Compile-time checks that the API's JSON schemas yield the expected TypeScript types. Without these checks, a fault in
// a schema builder could silently turn a type into `unknown`.
type Branch = ResponseOf<'GET /projects/:project/branches'>['branches'][number];
type NewBranch = NonNullable<BodyOf<'POST /projects/:project/branches'>>['branch'];
true satisfies Same<keyof ParamsOf<'GET /projects/:project/branches/:branch/point'>, 'project' | 'branch'>;
true satisfies Same<QueryOf<'GET /projects/:project/connection_uri'>['role_name'], string>;
true satisfies Same<QueryOf<'GET /projects/:project/connection_uri'>['pooled'], 'true' | 'false' | undefined>;
true satisfies Same<NonNullable<NewBranch>['expires_at'], string | null | undefined>;
true satisfies Same<BodyOf<'POST /safekeepers/change'>['change']['kind'], 'add' | 'remove' | 'replace'>;
true satisfies Same<Branch['current_state'], 'init' | 'ready'>;
true satisfies Same<Branch['disabled_subscriptions'], readonly string[] | undefined>;
true satisfies Same<ResponseOf<'GET /audit_log'>['audit_log'][number]['entity'][string], string>;

test('no process loads TypeBox, which is only a development dependency', () => {
  const source = join(import.meta.dirname, '../..');
  const loading = globSync('**/*.{ts,tsx}', { cwd: source }).filter((path) =>
    /^import (?!type )[^;]*'typebox[/']/m.test(readFileSync(join(source, path), 'utf8')),
  );
  assert.deepEqual(loading, []);
});
