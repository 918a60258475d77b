/**
 * Formats errors and notices as libpq does: the severity, the message, the statement's line with a caret under the
 * error position, and the other fields (src/interfaces/libpq/fe-protocol3.c).
 */
import { textWidth } from './text-width.ts';

export interface ServerMessage {
  readonly severity?: string | undefined;
  readonly code?: string | undefined;
  readonly message?: string | undefined;
  readonly detail?: string | undefined;
  readonly hint?: string | undefined;
  readonly position?: string | undefined;
  readonly internalPosition?: string | undefined;
  readonly internalQuery?: string | undefined;
  readonly where?: string | undefined;
  readonly schema?: string | undefined;
  readonly table?: string | undefined;
  readonly column?: string | undefined;
  readonly dataType?: string | undefined;
  readonly constraint?: string | undefined;
  readonly file?: string | undefined;
  readonly line?: string | undefined;
  readonly routine?: string | undefined;
}

export type Verbosity = 'default' | 'verbose' | 'terse' | 'sqlstate';

/** A longer statement line is truncated to this many columns. */
const MAX_LINE_WIDTH = 60;
const MIN_RIGHT_OF_PLACE = 10;

/** Formats an error or notice, without a trailing newline. */
export function formatMessage(message: ServerMessage, statement: string, verbosity: Verbosity = 'default'): string {
  const code = message.code ?? '';
  const severity = message.severity ?? 'ERROR';
  if (verbosity === 'sqlstate' && code !== '') return `${severity}:  ${code}`;
  const isError = !['NOTICE', 'WARNING', 'INFO', 'LOG', 'DEBUG'].includes(severity);
  const { internalQuery, internalPosition, position } = message;
  const place = position ?? (internalQuery === undefined ? undefined : internalPosition);
  const text = position === undefined ? internalQuery : statement;
  const lines = [`${severity}:  ${verbosity === 'verbose' ? `${code}: ` : ''}${message.message ?? 'no message'}`];
  if (place !== undefined && verbosity === 'terse') lines[0] += ` at character ${place}`;
  if (verbosity !== 'terse') {
    if (place !== undefined && text !== undefined) lines.push(...showPlace(text, Number(place) - 1));
    const add = (name: string, value: string | undefined): void => {
      if (value !== undefined) lines.push(`${name}:  ${value}`);
    };
    add('DETAIL', message.detail);
    add('HINT', message.hint);
    add('QUERY', internalQuery);
    if (isError) add('CONTEXT', message.where);
    if (verbosity === 'verbose') {
      add('SCHEMA NAME', message.schema);
      add('TABLE NAME', message.table);
      add('COLUMN NAME', message.column);
      add('DATATYPE NAME', message.dataType);
      add('CONSTRAINT NAME', message.constraint);
      if (message.file !== undefined) lines.push(`LOCATION:  ${message.routine}, ${message.file}:${message.line}`);
    }
  }
  return lines.join('\n');
}

/**
 * Returns the statement line that contains character `place`, truncated if it is long, and a line with a caret under
 * it.
 */
function showPlace(text: string, place: number): string[] {
  const chars = Array.from(text);
  if (place < 0 || place > chars.length) return [];
  let lineNumber = 1;
  let begin = 0;
  for (let index = 0; index < place; index++) {
    const char = chars[index];
    if (char !== '\r' && char !== '\n') continue;
    if (char === '\r' || chars[index - 1] !== '\r') lineNumber++;
    begin = index + 1;
  }
  let end = place;
  while (end < chars.length && chars[end] !== '\r' && chars[end] !== '\n') end++;
  const width = (from: number, to: number): number =>
    chars.slice(from, to).reduce((sum, char) => sum + Math.max(1, textWidth(char)), 0);
  let isCutLeft = false;
  let isCutRight = false;
  if (width(begin, end) > MAX_LINE_WIDTH) {
    if (width(begin, place) + MIN_RIGHT_OF_PLACE <= MAX_LINE_WIDTH) {
      while (width(begin, end) > MAX_LINE_WIDTH) end--;
      isCutRight = true;
    } else {
      while (width(place, end) > MIN_RIGHT_OF_PLACE) {
        end--;
        isCutRight = true;
      }
      while (width(begin, end) > MAX_LINE_WIDTH) {
        begin++;
        isCutLeft = true;
      }
    }
  }
  const prefix = `LINE ${lineNumber}: ${isCutLeft ? '...' : ''}`;
  const shown = chars.slice(begin, end).join('').replaceAll('\t', ' ');
  return [`${prefix}${shown}${isCutRight ? '...' : ''}`, `${' '.repeat(prefix.length + width(begin, place))}^`];
}
