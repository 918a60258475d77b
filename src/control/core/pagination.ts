/**
 * Pagination cursors. A cursor is the sort key of a page's last item, as base64url-encoded JSON. It therefore stays
 * valid if that item is deleted.
 */
import { StrataError } from '../../base/errors.ts';

export interface PageRequest {
  readonly limit: number;
  readonly cursor?: string;
}

export interface Page<Item> {
  readonly items: Item[];
  /** The cursor for the next page, if there is one. */
  readonly cursor?: string;
}

export type CursorKey = readonly (string | number)[];

export function encodeCursor(key: CursorKey): string {
  return Buffer.from(JSON.stringify(key)).toString('base64url');
}

export function decodeCursor(cursor: string): CursorKey {
  try {
    const key: unknown = JSON.parse(Buffer.from(cursor, 'base64url').toString());
    if (Array.isArray(key) && key.every(isKeyPart)) return key;
  } catch {
    // A cursor with invalid JSON is rejected by the `throw` below, like any other invalid cursor.
  }
  throw new StrataError('bad-request', `invalid cursor: ${JSON.stringify(cursor)}`);
}

/**
 * Returns true if the value is valid as a part of a pagination cursor. The parts become SQL parameters, so this rejects
 * what Postgres would: text with a zero byte, and numbers that are not integers.
 */
function isKeyPart(part: unknown): part is string | number {
  return typeof part === 'string' ? !part.includes('\0') : Number.isSafeInteger(part);
}
