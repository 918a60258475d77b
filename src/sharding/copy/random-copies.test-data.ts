/** Generates random COPY statements with mostly valid data that is dense in special characters. */
import type { KeyType } from '../keys.ts';

export type Random = (limit: number) => number;

export interface RandomCopy {
  /** The Postgres type of the shard key column `k`. Each type has its own test table, which is named after the type. */
  readonly type: keyof typeof KEY_COLUMNS;
  /** The part of the COPY statement after the table name. */
  readonly clauses: string;
  readonly data: Buffer;
  /** True if the test accepts a rejection of this COPY data by the router, even when Postgres would load the data. */
  readonly isDoubtful: boolean;
}

export const KEY_COLUMNS = { int4: 'integer', int8: 'integer', text: 'text', uuid: 'uuid' } as const satisfies Record<
  string,
  KeyType
>;

const PIECES = [
  ...'aab17xN.,;|"\'\\\t\n\r \b\f\v'.split(''),
  'é',
  '\uFEFF',
  '😀',
  '\\.',
  '\\N',
  'nil',
  'long'.repeat(13),
];
const NOISE = ['\n', '\r', '\r\n', '\\', '\\.', '\\.\n', '"', '\t', ',', '\0', '\xff', '\\0', '\\377'];

const pick = <T>(random: Random, items: readonly T[]): T => items[random(items.length)]!;
const repeat = <T>(count: number, make: () => T): T[] => Array.from({ length: count }, make);
const randomText = (random: Random): string => repeat(random(5), () => pick(random, PIECES)).join('');

export function randomCopy(random: Random): RandomCopy {
  const type = pick(random, ['int4', 'int8', 'text', 'text', 'text', 'uuid'] as const);
  const listed = pick(random, [undefined, ['k'], ['k', 'a'], ['b', 'a', 'k']]);
  const columns = listed ?? ['a', 'k', 'b'];
  const kind = pick(random, ['text', 'text', 'csv', 'csv', 'binary'] as const);
  const made = kind === 'binary' ? binaryCopy(random, type, columns) : lineCopy(random, type, columns, kind === 'csv');
  const clauses =
    `${listed ? `(${listed.join()})` : ''} ` + `FROM STDIN ${made.options} ${random(8) ? '' : "WHERE a > 'a'"}`;
  if (random(4) > 0) return { type, clauses, data: made.data, isDoubtful: made.isDoubtful };
  const at = random(made.data.length + 1);
  const noise = Buffer.from(random(3) ? pick(random, NOISE) : '', 'latin1');
  const rest = made.data.subarray(random(3) ? at + random(2) : made.data.length);
  return { type, clauses, data: Buffer.concat([made.data.subarray(0, at), noise, rest]), isDoubtful: true };
}

interface Made {
  readonly options: string;
  readonly data: Buffer;
  readonly isDoubtful: boolean;
}

function randomKey(random: Random, type: RandomCopy['type']): string {
  if (type === 'text') return randomText(random);
  if (type === 'uuid') {
    const digits = repeat(32, () => random(16).toString(16)).join('');
    const standard = digits.replace(/(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
    return pick(random, [standard, standard, digits, `{${standard.toUpperCase()}}`]);
  }
  const digits = repeat(1 + random(type === 'int4' ? 9 : 18), () => random(10)).join('');
  return pick(random, ['', '', '', '-', '+', ' ']) + digits + pick(random, ['', '', '', ' ']);
}

function lineCopy(random: Random, type: RandomCopy['type'], columns: readonly string[], isCsv: boolean): Made {
  const isOldSyntax = random(4) === 0;
  const options = isOldSyntax ? (isCsv ? ['CSV'] : []) : [`FORMAT ${isCsv ? 'csv' : 'text'}`];
  const option = (name: string, byDefault: string, values: readonly string[]): string => {
    if (random(2) === 0) return byDefault;
    const value = pick(random, values);
    options.push(`${name} '${value.replaceAll("'", "''")}'`);
    return value;
  };
  const delimiter = option('DELIMITER', isCsv ? ',' : '\t', isCsv ? ['|', '\t', '.', '\\', '1'] : ['|', ',', ' ', '-']);
  const nullMarker = option('NULL', isCsv ? '' : '\\N', ['', 'nil', 'a', '7', 'é']);
  const defaultMarker = isOldSyntax || random(2) ? '' : option('DEFAULT', '', ['D', 'b']);
  const quote = isCsv ? option('QUOTE', '"', ["'", 'x']) : '';
  const escape = isCsv ? option('ESCAPE', quote, ['\\', '"', ',']) : '';
  option('ENCODING', '', ['utf-8', 'UTF8']);
  for (const force of ['FORCE NULL', 'FORCE NOT NULL']) {
    if (!isCsv || random(3) > 0) continue;
    const column = pick(random, columns);
    options.push(isOldSyntax ? `${force} ${column}` : `${force.replaceAll(' ', '_')} (${column})`);
  }
  const header = random(3)
    ? undefined
    : isOldSyntax
      ? ''
      : pick(random, ['', 'true', '1', defaultMarker ? 'on' : 'match', 'off', '0']);
  if (header !== undefined) options.push(`HEADER ${header}`);

  const csvField = (value: string): string => {
    const mustQuote = [delimiter, quote, '\n', '\r'].some((special) => value.includes(special));
    if (!mustQuote && random(3) > 0) return value;
    const parts = Array.from(value, (each) => (each === quote || each === escape ? escape + each : each));
    return `${quote}${parts.join('')}${quote}${type === 'text' && random(4) === 0 ? 'N' : ''}`;
  };
  const textField = (value: string): string =>
    Array.from(value, (each) => {
      const bytes = [...Buffer.from(each)];
      const control = '\b\t\n\v\f\r'.indexOf(each);
      if (random(12) === 0)
        return bytes.map((byte) => `\\${byte.toString(8).padStart(type === 'text' ? 1 : 3, '0')}`).join('');
      if (random(12) === 0) return bytes.map((byte) => `\\x${byte.toString(16)}`).join('');
      if (control >= 0 && random(2) === 0) return `\\${'btnvfr'[control]!}`;
      return `${delimiter}\\\r\n`.includes(each) || ('xé'.includes(each) && random(2) === 0) ? `\\${each}` : each;
    }).join('');
  const field = (column: string): string => {
    if (random(column === 'k' ? 60 : 6) === 0) return pick(random, [nullMarker, defaultMarker]);
    return (isCsv ? csvField : textField)(column === 'k' ? randomKey(random, type) : randomText(random));
  };

  const lines = repeat(random(9), () => columns.map(field).join(delimiter));
  if (header !== undefined && header !== 'off' && header !== '0') lines.unshift(columns.join(delimiter));
  if (random(5) === 0) lines.push('\\.', ...(random(3) ? [] : ['rest']));
  const terminator = pick(random, ['\n', '\n', '\r\n', '\r']);
  const text = lines.map((line, index) => {
    if (index === lines.length - 1 && random(4) === 0) return line + (random(4) ? '' : '\\');
    return line + (random(60) ? terminator : pick(random, ['\n', '\r\n', '\r']));
  });
  return {
    options: isOldSyntax ? options.join(' ') : `(${options.join(', ')})`,
    data: Buffer.from(text.join('')),
    isDoubtful: defaultMarker !== '' || (isCsv && lines.slice(0, -1).includes('\\.')),
  };
}

function binaryCopy(random: Random, type: RandomCopy['type'], columns: readonly string[]): Made {
  const integer = (size: number, value: number): Buffer => {
    const bytes = Buffer.alloc(size);
    bytes.writeIntBE(value, 0, size);
    return bytes;
  };
  const field = (column: string): Buffer => {
    if (random(column === 'k' ? 60 : 6) === 0) return integer(4, -1);
    let value = Buffer.from(randomText(random));
    if (column === 'k' && type !== 'text') {
      const size = { int4: 4, int8: 8, uuid: 16 }[type];
      value = Buffer.from(repeat(size, () => random(256))).fill(pick(random, [0, 0, 255]), 0, random(size + 1));
    }
    return Buffer.concat([integer(4, value.length), value]);
  };
  const extension = Buffer.alloc(random(2) * 5, 255);
  const header = [Buffer.from('PGCOPY\n\xff\r\n\0\0\0\0\0', 'latin1'), integer(4, extension.length), extension];
  const tuples = repeat(random(9), () => [integer(2, columns.length), ...columns.map(field)]);
  const data = Buffer.concat([...header, ...tuples.flat(), ...(random(4) ? [integer(2, -1)] : [])]);
  return { options: pick(random, ['BINARY', '(FORMAT binary)']), data, isDoubtful: false };
}
