/**
 * Validates responses against the OpenAPI document in Neon's client package. docs/reference/api.md promises the same
 * paths, fields and status codes.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parse } from 'yaml';
import { ApiDescription, type ApiDocument } from './api-description.ts';

const FILE = join(import.meta.dirname, '../node_modules/@neondatabase/api-client/public-v2-for-users.gen.yaml');
const neon = new ApiDescription('Neon', parse(readFileSync(FILE, 'utf8')) as ApiDocument);

export function isNeonRoute(method: string, route: string): boolean {
  return neon.has(method, route);
}

/**
 * Asserts that a response matches Neon's OpenAPI document. `route` is the path template. Routes specific to Strata
 * pass.
 */
export function assertAsNeon(method: string, route: string, status: number, body: unknown): void {
  neon.assertResponse(method, route, status, body);
}
