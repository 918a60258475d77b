/**
 * Converts an array or object among the parameters of an HTTP SQL request to the text that is sent to Postgres. An
 * object becomes JSON, and an array becomes a Postgres array literal with quoted elements. Numbers are copied as
 * written, so no digit is lost.
 */
import type { JsonReader, Token } from './json-reader.ts';
import { SLICE_LENGTH, type Sliced, sliceEnd, TextBuilder } from './slices.ts';

/**
 * Reads a JSON array or object from `reader`, and returns it as the text of a Postgres parameter. `first` is its
 * opening bracket, which `reader` has just returned.
 */
export function* readParameterText(reader: JsonReader, first: '{' | '['): Sliced<string> {
  const result = new TextBuilder();
  const endDepth = reader.depth - 1;
  const isArray = first === '[';
  const quote = isArray ? '"' : '';
  const escapeJson = isArray ? escapeElement : (text: string) => text;
  /**
   * The nesting depth at which the JSON object that is being copied into an SQL parameter will end. Undefined if no
   * object is being copied.
   */
  let objectDepth: number | undefined;
  let needsComma = false;
  for (let token: Token = first; ; token = reader.next()) {
    if (needsComma && token !== '}' && token !== ']') result.add(',');
    needsComma = token !== '{' && token !== '[' && token !== 'key';
    if (objectDepth === undefined && token === '{') {
      objectDepth = reader.depth - 1;
      result.add(quote);
    }
    const { text } = reader;
    if (token === 'string' || token === 'key') {
      const isJson = objectDepth !== undefined;
      const delimiter = isJson ? escapeJson('"') : '"';
      result.add(delimiter);
      for (let at = 0; at < text.length;) {
        const piece = text.slice(at, (at = sliceEnd(text, at)));
        result.add(isJson ? escapeJson(JSON.stringify(piece).slice(1, -1)) : escapeElement(piece));
        if (piece.length >= SLICE_LENGTH) yield;
      }
      result.add(token === 'key' ? `${delimiter}:` : delimiter);
    } else if (objectDepth !== undefined) {
      result.add(token === 'literal' ? text : token);
    } else if (token === 'literal') {
      result.add(text === 'null' ? 'NULL' : `"${text}"`);
    } else {
      result.add(token === '[' ? '{' : '}');
    }
    if (reader.depth === objectDepth) {
      objectDepth = undefined;
      result.add(quote);
    }
    if (reader.depth === endDepth) return result.finish();
    if (reader.endsSlice()) yield;
  }
}

function escapeElement(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('"', '\\"');
}
