/**
 * Checks that apply to every request, whatever its route. Handlers can then serialize and store any value: recursion
 * cannot overflow the stack, and SQLite and Postgres accept the same text.
 */
import type { FastifyRequest } from 'fastify';
import { StrataError } from '../../base/errors.ts';

const DEPTH_MAX = 64;
/**
 * The request fields that hold annotations. They are exempt from the check for invalid characters, because they are
 * stored as JSON, which escapes them.
 */
const ANNOTATIONS = new Set(['annotation_value', 'annotations']);
const NAME_LENGTH_MAX = 100;

/** Throws `bad-request` if the value is nested more than `DEPTH_MAX` levels deep. */
export function assertShallow(value: unknown, depth = 1): void {
  if (typeof value !== 'object' || value === null) return;
  if (depth > DEPTH_MAX) throw new StrataError('bad-request', `the body is nested more than ${DEPTH_MAX} levels deep`);
  for (const member of Object.values(value)) assertShallow(member, depth + 1);
}

/**
 * Throws `bad-request` if the request has text that Postgres cannot store (a zero byte or an unpaired surrogate), or a
 * number that is too large for JavaScript.
 */
export function assertRepresentable({ params, query, body }: FastifyRequest): void {
  for (const part of [params, query, body]) check(part, 'the body');
}

function check(value: unknown, name: string): void {
  if (typeof value === 'string') {
    if (value.includes('\0')) throw invalid(name, 'contains a zero byte');
    if (!value.isWellFormed()) throw invalid(name, 'contains an unpaired Unicode surrogate');
  } else if (typeof value === 'number') {
    if (!Number.isFinite(value)) throw invalid(name, 'is out of range');
  } else if (Array.isArray(value)) {
    for (const item of value) check(item, name);
  } else if (typeof value === 'object' && value !== null) {
    for (const [key, member] of Object.entries(value)) {
      check(key, 'a field name');
      if (!ANNOTATIONS.has(key)) check(member, key);
    }
  }
}

function invalid(name: string, problem: string): StrataError {
  return new StrataError('bad-request', `${name.slice(0, NAME_LENGTH_MAX)} ${problem}`);
}
