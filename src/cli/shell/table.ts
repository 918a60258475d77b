/** Formats tables as psql does (src/fe_utils/print.c): aligned, unaligned or CSV, each in normal or expanded mode. */
import { type Line, splitLines, textWidth } from './text-width.ts';

export interface Table {
  readonly title?: string | undefined;
  readonly columns: readonly TableColumn[];
  readonly rows: readonly (readonly string[])[];
  /** Footer lines. The default is the row count. */
  readonly footers?: readonly string[] | undefined;
}

export interface TableColumn {
  readonly name: string;
  readonly isRight: boolean;
}

export interface TableStyle {
  readonly format: 'aligned' | 'unaligned' | 'csv';
  readonly isExpanded: boolean;
  readonly tuplesOnly: boolean;
  readonly border: 0 | 1 | 2;
  readonly fieldSeparator: string;
  readonly recordSeparator: string;
  readonly csvSeparator: string;
  /** Whether to print the row count. */
  readonly footer: boolean;
  readonly nullText: string;
}

/** Returns the table in pieces, because a large table can exceed the maximum string length. */
export function formatResult(table: Table, style: TableStyle): readonly string[] {
  // Rows without columns are counted but not printed.
  const shown = table.columns.length > 0 ? table : { ...table, rows: [], footers: footersOf(table, style) };
  if (style.format === 'csv') return formatCsv(shown, style);
  if (style.format === 'unaligned') return formatUnaligned(shown, style);
  return style.isExpanded ? formatRecords(shown, style) : formatAligned(shown, style);
}

function footersOf({ footers, rows }: Table, { tuplesOnly, footer }: TableStyle): readonly string[] {
  if (tuplesOnly) return [];
  return footers ?? (footer ? [`(${rows.length} ${rows.length === 1 ? 'row' : 'rows'})`] : []);
}

function formatAligned(table: Table, style: TableStyle): readonly string[] {
  const { border, tuplesOnly } = style;
  const { columns } = table;
  const names = columns.map(({ name }) => splitLines(name));
  const rows = table.rows.map((row) => row.map(splitLines));
  const widths = names.map((name, column) =>
    rows.reduce((most, row) => Math.max(most, widthOf(row[column]!)), widthOf(name)),
  );
  const line = widths.map((width) => '-'.repeat(width)).join(border === 0 ? ' ' : '-+-');
  const rule = [line, `-${line}-`, `+-${line}-+`][border]!;
  const out: string[] = [];
  const addRow = (row: readonly (readonly Line[])[], isHeader = false): void => {
    const height = Math.max(...row.map((cell) => cell.length));
    for (let index = 0; index < height; index++) {
      const fields = row.map((cell, column) => {
        const { text, width } = cell[index] ?? { text: '', width: 0 };
        const isContinued = index + 1 < cell.length;
        const isOpen = column === row.length - 1 && border !== 2 && !isHeader && !isContinued;
        const space = widths[column]! - width;
        const half = isHeader ? Math.floor(space / 2) : columns[column]!.isRight && index < cell.length ? space : 0;
        const shown = `${' '.repeat(half)}${text}${isOpen ? '' : ' '.repeat(space - half)}`;
        return `${border === 0 ? '' : ' '}${shown}${isContinued ? '+' : isOpen ? '' : ' '}`;
      });
      out.push(border === 2 ? `|${fields.join('|')}|` : fields.join(border === 0 ? '' : '|'));
    }
  };
  if (!tuplesOnly) {
    if (table.title !== undefined) out.push(centered(table.title, rule.length));
    if (border === 2) out.push(rule);
    if (names.length > 0) addRow(names, true);
    out.push(rule);
  }
  for (const row of rows) addRow(row);
  if (border === 2) out.push(rule);
  return withEnds([...out, ...footersOf(table, style), '']);
}

function formatRecords(table: Table, style: TableStyle): readonly string[] {
  const { border, tuplesOnly } = style;
  if (table.rows.length === 0) return withEnds([...footersOf(table, style), '']);
  const names = table.columns.map(({ name }) => splitLines(name));
  const rows = table.rows.map((row) => row.map(splitLines));
  const hasLongNames = names.some((name) => name.length > 1);
  const nameWidth = Math.max(...names.map(widthOf));
  // In expanded output with psql's `border 2`, the table must be at least as wide as the longest `[ RECORD n ]` header.
  const numberWidth = border === 2 && !tuplesOnly ? `+-[ RECORD ${rows.length} ]-+`.length : 0;
  const leastWidth = numberWidth - nameWidth - '|  |  |'.length;
  const valueWidth = rows.reduce((most, row) => Math.max(most, ...row.map(widthOf)), Math.max(0, leastWidth));
  const line = `${'-'.repeat(nameWidth)}-+-${'-'.repeat(valueWidth)}`;
  /**
   * Builds the `[ RECORD n ]` header line of expanded output. The record number may make it longer than the other
   * lines.
   */
  const rule = (record?: number): string => {
    if (border === 0) return (record === undefined ? '' : `* Record ${record}`).padEnd(nameWidth + valueWidth);
    const number = record === undefined ? '' : `[ RECORD ${record} ]`;
    if (border === 1) return `-${number}${line.slice(number.length + 1)}`;
    return `+-${number}${line.slice(number.length)}-+`;
  };
  const out = tuplesOnly || table.title === undefined ? [] : [table.title];
  for (const [index, row] of rows.entries()) {
    if (!tuplesOnly) out.push(rule(index + 1));
    else if (index > 0 || border === 2) out.push(rule());
    for (const [column, cell] of row.entries()) {
      const name = names[column]!;
      for (let line = 0; line < Math.max(name.length, cell.length); line++) {
        const title = name[line] ?? { text: '', width: 0 };
        const nameMark = line + 1 < name.length ? '+' : ' ';
        const left = `${border === 2 ? '| ' : ''}${title.text}${' '.repeat(nameWidth - title.width)}`;
        const middle = `${border > 0 || hasLongNames ? nameMark : ''}${border > 0 ? '|' : ''}`;
        const value = cell[line];
        const isContinued = line + 1 < cell.length;
        const space = ' '.repeat(valueWidth - (value?.width ?? 0));
        const right = isContinued || border === 2 ? `${space}${isContinued ? '+' : ' '}` : '';
        const shown = value === undefined && border < 2 ? '' : ` ${value?.text ?? ''}${right}`;
        out.push(`${left}${middle}${shown}${border === 2 ? '|' : ''}`);
      }
    }
  }
  if (border === 2) out.push(rule());
  const footers = tuplesOnly ? [] : (table.footers ?? []);
  if (footers.length > 0 && border < 2) out.push('');
  return withEnds([...out, ...footers, '']);
}

function formatUnaligned(table: Table, style: TableStyle): readonly string[] {
  const { fieldSeparator, recordSeparator, tuplesOnly, isExpanded } = style;
  const { columns, rows } = table;
  if (isExpanded && rows.length === 0) return [];
  const title = tuplesOnly || table.title === undefined ? [] : [table.title];
  const header = tuplesOnly || isExpanded ? [] : [columns.map(({ name }) => name).join(fieldSeparator)];
  const records = rows.map((row, index) => {
    if (!isExpanded) return row.join(fieldSeparator);
    const fields = row.map((cell, column) => `${columns[column]!.name}${fieldSeparator}${cell}`);
    return `${index === 0 ? '' : recordSeparator}${fields.join(recordSeparator)}`;
  });
  const footers = isExpanded && table.footers === undefined ? [] : footersOf(table, style);
  const all = [...title, ...header, ...records, ...(isExpanded && footers.length > 0 ? [''] : []), ...footers];
  return all.map((text, index) => `${text}${index < all.length - 1 ? recordSeparator : '\n'}`);
}

function formatCsv({ columns, rows }: Table, style: TableStyle): readonly string[] {
  const { csvSeparator: separator, tuplesOnly, isExpanded } = style;
  const quote = (text: string): string =>
    text.includes(separator) || /["\r\n]|^\\\.$/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
  const names = columns.map(({ name }) => quote(name));
  const lines = isExpanded
    ? rows.flatMap((row) => row.map((cell, column) => [names[column]!, quote(cell)]))
    : [...(tuplesOnly ? [] : [names]), ...rows.map((row) => row.map(quote))];
  return withEnds(lines.map((fields) => fields.join(separator)));
}

function withEnds(lines: readonly string[]): readonly string[] {
  return lines.map((line) => `${line}\n`);
}

function widthOf(lines: readonly Line[]): number {
  return lines.length === 1 ? lines[0]!.width : Math.max(...lines.map(({ width }) => width));
}

function centered(text: string, width: number): string {
  return `${' '.repeat(Math.max(0, Math.floor((width - textWidth(text)) / 2)))}${text}`;
}
