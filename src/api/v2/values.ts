/** JSON schemas of common values, such as times and LSNs, that the responses of several API routes share. */
import type { Static, TSchema, TUnsafe } from 'typebox';
import { RISK_NAMES } from '../access/risks.ts';
import { described, enumOf, list, record, typed } from './json-schema.ts';

export const text = { type: 'string' } as const;
export const flag = { type: 'boolean' } as const;
export const integer = { type: 'integer' } as const;
export const count = { type: 'integer', minimum: 0 } as const;
export const amount = { type: 'number', minimum: 0 } as const;
export const bytes = described(count, 'Size in bytes');
export const time = { type: 'string', format: 'date-time' } as const;
export const lsn = {
  type: 'string',
  pattern: '^[0-9A-F]{1,8}/[0-9A-F]{1,8}$',
  description: 'A log sequence number (LSN)',
} as const;
export const timelineId = {
  type: 'string',
  pattern: '^[0-9a-f]{32}$',
  description: 'The ID of the branch’s timeline in storage',
} as const;
export const anyObject = { type: 'object' } as const;
export const cursorPagination = record({ cursor: text });

export const risk = record({ name: enumOf(...RISK_NAMES), message: text }, { subject: text });
export const errorResponse = record(
  { request_id: text, code: text, message: text },
  {
    risks: described(list(risk), 'To accept a risk, set the body field of its name to true, or to a list of subjects'),
    restriction_warnings: described(list(text), 'The branches that the request has restricted before it failed'),
  },
);
export type ErrorResponse = Static<typeof errorResponse>;

/**
 * Returns the schema for a field that holds an object defined by Neon's API. The result keeps the object's TypeScript
 * type. The OpenAPI document does not list the object's fields, and only refers to Neon's definition.
 */
export function neonObject<Schema extends TSchema>(_schema: Schema, name: string): TUnsafe<Static<Schema>> {
  return typed(described(anyObject, `${name}, as defined in Neon’s API`));
}
