/** Parses the key of a row, as a user has written it. */
import type { KeyedTable } from '../../api/history/past-queries.ts';
import { StrataError } from '../../base/errors.ts';

/**
 * Returns one value for each key column. It accepts a JSON array, and values that are separated by commas, each with
 * or without `column=`. The value of a single column can contain commas and surrounding spaces, but must be in an
 * array if it looks like one.
 */
export function parseRowKey(
  text: string,
  { schema, name }: Pick<KeyedTable, 'schema' | 'name'>,
  names: readonly string[],
): string[] {
  const listed = parseArray(text);
  if (listed?.length === names.length) return listed;
  const parts = listed ?? (names.length === 1 ? [text] : text.split(',').map((part) => part.trim()));
  const named = names.map((column) => parts.find((part) => part.startsWith(`${column}=`))?.slice(column.length + 1));
  if (parts.length === names.length && named.every((value) => value !== undefined)) return named;
  if (parts.length === names.length && named.every((value) => value === undefined)) return parts;
  throw new StrataError(
    'bad-request',
    `invalid key ${JSON.stringify(text)} for table ${schema}.${name}: ` +
      `specify the values of ${names.join(', ')}, separated by commas or as a JSON array`,
  );
}

function parseArray(text: string): string[] | undefined {
  // Keep the text of numbers, which can have more digits than a JavaScript number.
  const asWritten = (_key: string, value: unknown, of?: { readonly source: string }): unknown =>
    typeof value === 'number' || typeof value === 'boolean' ? of!.source : value;
  try {
    const values: unknown = JSON.parse(text, asWritten);
    return Array.isArray(values) && values.every((value) => typeof value === 'string') ? values : undefined;
  } catch {
    return undefined;
  }
}
