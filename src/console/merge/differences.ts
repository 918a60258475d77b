/** Finds what differs between the versions of a conflicting row or value. */
import type { NamedCells } from '../../api/v2/diffs.ts';

/** Parses a whole row, which the API sends as JSON. Returns undefined for any other text. */
export function parseRow(text: string | null | undefined): NamedCells | undefined {
  if (!text?.startsWith('{')) return undefined;
  try {
    const row = JSON.parse(text) as Record<string, unknown>;
    return Object.values(row).every((cell) => cell === null || typeof cell === 'string')
      ? (row as NamedCells)
      : undefined;
  } catch {
    return undefined;
  }
}

/** Reads only own properties, because a column can be named like an inherited one, such as `constructor`. */
export function cellOf(row: NamedCells | undefined, column: string): string | null | undefined {
  return row !== undefined && Object.hasOwn(row, column) ? row[column] : undefined;
}

export function differingColumns(rows: readonly NamedCells[]): string[] {
  const columns = new Set(rows.flatMap((row) => Object.keys(row)));
  return [...columns].filter((column) => rows.some((row) => row[column] !== rows[0]![column]));
}

/** Splits `text` around the words in which it differs from `other`. */
export function splitAtDifference(text: string, other: string): [start: string, differing: string, end: string] {
  const [words, others] = [wordsOf(text), wordsOf(other)];
  const shared = Math.min(words.length, others.length);
  let start = 0;
  while (start < shared && words[start] === others[start]) start++;
  let fromEnd = 0;
  while (start + fromEnd < shared && words.at(-1 - fromEnd) === others.at(-1 - fromEnd)) fromEnd++;
  const end = words.length - fromEnd;
  return [words.slice(0, start).join(''), words.slice(start, end).join(''), words.slice(end).join('')];
}

function wordsOf(text: string): string[] {
  return text.match(/[\p{L}\p{M}\p{N}_]+|./gsu) ?? [];
}
