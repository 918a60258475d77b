/** Masks an `hstore`, as an object whose values are strings. */
import { NULL, type Position } from './position.ts';

const PAIR = /"([^"\\]*(?:\\.[^"\\]*)*)"=>(?:NULL|"([^"\\]*(?:\\.[^"\\]*)*)")/gs;

/** `text` must be in the format that Postgres prints. */
export function maskHstore(text: string, top: Position): string {
  const pairs = Array.from(text.matchAll(PAIR)).flatMap(([, key, value]) => {
    const name = unescaped(key!);
    const masked = top
      .child([name], false)
      .scalar(value === undefined ? NULL : { type: 'string', text: unescaped(value) });
    return masked === undefined
      ? []
      : `${quoted(top.key(name))}=>${masked.type === 'null' ? 'NULL' : quoted(masked.text)}`;
  });
  return pairs.join(', ');
}

function unescaped(text: string): string {
  return text.replace(/\\(.)/gs, '$1');
}

function quoted(text: string): string {
  return `"${text.replace(/["\\]/g, '\\$&')}"`;
}
