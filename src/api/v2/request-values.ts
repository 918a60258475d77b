/**
 * JSON schemas of values that many API requests share.
 *
 * Clients of Neon's API send fields that Strata does not know, so most requests accept unknown fields. If a field is
 * known but unsupported, the control plane rejects it with an error that names it.
 *
 * When a value does not match a `pattern`, the validation error reads "… must be", followed by the schema's
 * `description`.
 */
import type { Static } from 'typebox';
import { enumOf, map, nullable, object, typed } from './json-schema.ts';

/**
 * Names of projects, branches and endpoints appear in tables and messages, so they must be visible and fit on one line.
 */
export const displayName = {
  type: 'string',
  minLength: 1,
  maxLength: 256,
  pattern: '^(?=.*\\S)[^\\u0000-\\u001f\\u007f\\u2028\\u2029]+$',
  description: 'a name without control characters that is not blank',
} as const;

/**
 * The schema of a Postgres identifier. It is limited to 63 characters, because Postgres would truncate a longer one.
 * The control plane checks the other rules for identifiers (identifiers.ts).
 */
export const identifier = {
  type: 'string',
  minLength: 1,
  maxLength: 63,
  pattern: '^[^\\u0000-\\u001f]+$',
  description: 'a name without control characters',
} as const;

export const id = { type: 'string', pattern: '^[a-z0-9-]{1,60}$' } as const;
/** The name of a Postgres build, which can be a directory. Not in Neon's API. */
export const buildName = { type: 'string', minLength: 1, maxLength: 4096 } as const;

export const shortText = { type: 'string', maxLength: 1024 } as const;
export const digits = { type: 'string', pattern: '^[0-9]{1,6}$', description: 'a whole number' } as const;
export const limitUpTo1000 = {
  type: 'string',
  pattern: '^([1-9]\\d{0,2}|1000)$',
  description: 'a whole number from 1 to 1000',
} as const;
export const flagText = enumOf('true', 'false');
/** The schema of an expiration time in a request. Null removes the current expiration time. */
export const expiry = nullable({ type: 'string', maxLength: 64 } as const);
/** Annotation values may be long, because Neon's GitHub action stores a commit message in one. */
export const annotations = map({ type: 'string', maxLength: 65_536 } as const, { maxProperties: 50 });
/** A settings object whose contents the control plane validates. */
export const uncheckedSettings = typed<Readonly<Record<string, unknown>>>({ type: 'object' });

/**
 * The query parameters of a paginated list. The schema sets no maximum for `limit`, because that differs between
 * routes. Each handler checks it.
 */
export const pageFields = {
  cursor: shortText,
  limit: digits,
  search: shortText,
  org_id: shortText,
  recoverable: flagText,
};
export const pageQuery = object(pageFields);
export type PageQuery = Static<typeof pageQuery>;

export const deleteQuery = object({ hard_delete: flagText });
