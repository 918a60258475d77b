/** Finds the place at which masking rules exceed what the API takes. */
import type { DocumentPath } from '../masks/rules-document.ts';

const JSON_BYTES_MAX = 2 ** 20;
/** Leaves room for the indentation and the comments of a draft. */
const TEXT_LENGTH_MAX = 8 * JSON_BYTES_MAX;
const DEPTH_MAX = 100;
/** Matches a comment, or else a word. */
const PART = /#.*|(\S+)/g;

export const TOO_LARGE =
  'the rules become too large here, because they can have 1 MiB as JSON, and 8 MiB with indentation and comments: ' +
  'write "empty" for the tables that developers do not need';

/** Returns the position from which the text is certainly too large. Parsing it could take minutes. */
export function excessOffset(text: string): number | undefined {
  let size = 0;
  for (const { 1: word = '', index } of text.slice(0, TEXT_LENGTH_MAX).matchAll(PART)) {
    size += word.length;
    if (size > JSON_BYTES_MAX) return index;
  }
  return text.length > TEXT_LENGTH_MAX ? TEXT_LENGTH_MAX : undefined;
}

/** Returns the path at which a document becomes too large. With aliases, it can be far larger than its text. */
export function excessPath(document: unknown): DocumentPath | undefined {
  const encoder = new TextEncoder();
  const sizeOf = (value: unknown): number => encoder.encode(JSON.stringify(value)).length;
  let size = 0;
  const visit = (value: unknown, path: DocumentPath): DocumentPath | undefined => {
    const isScalar = typeof value !== 'object' || value === null;
    size += 1 + (isScalar ? sizeOf(value) : 1);
    if (size > JSON_BYTES_MAX || path.length > DEPTH_MAX) return path;
    for (const [key, child] of isScalar ? [] : Object.entries(value)) {
      if (!Array.isArray(value)) size += sizeOf(key) + 1;
      const found = visit(child, [...path, key]);
      if (found !== undefined) return found;
    }
    return undefined;
  };
  return visit(document, []);
}
