/** A grid for query results of any size, which renders only the visible rows. */
import { useMemo } from 'preact/hooks';
import { CopyButton } from '../parts/command.tsx';
import { download } from '../parts/download.ts';
import { useVisibleRows } from '../parts/visible-rows.ts';
import { toCsv, toExactCsv, toTabs } from './csv.ts';
import type { SqlResult } from './run-sql.ts';

const ROW_PX = 26;
const MEASURED_ROWS = 100;
const WIDTH_CHARACTERS = { min: 6, max: 48 };
/** OIDs of the right-aligned types: int8, int2, int4, oid, float4, float8, money, numeric. */
const NUMBERS = new Set([20, 21, 23, 26, 700, 701, 790, 1700]);

interface ResultTableProps {
  readonly result: SqlResult;
  readonly title: string;
  /** The buttons that each row gets. */
  readonly actions?: readonly RowAction[];
}

export interface RowAction {
  readonly symbol: string;
  /** The row's number follows it, as in `Edit row 1`. */
  readonly label: string;
  readonly run: (row: number) => void;
}

export function ResultTable({ result, title, actions = [] }: ResultTableProps) {
  const { columns, rows } = result;
  const names = columns.map(({ name }) => name);
  const widths = useMemo(() => widthsOf(result), [result]);
  const { ref, first, end, heightPx } = useVisibleRows(rows.length, ROW_PX);
  if (columns.length === 0) {
    return (
      <p class="quiet">
        {result.command ?? 'done'}
        {result.rowCount !== null && ` ${result.rowCount}`}
      </p>
    );
  }
  const template = [...actions.map(() => '4ch'), ...widths.map((width) => `${width}ch`)].join(' ');
  return (
    <div class="result">
      <div class="buttons">
        <span class="quiet">
          {rows.length.toLocaleString()} {rows.length === 1 ? 'row' : 'rows'}
        </span>
        <CopyButton text={() => toTabs(names, rows)} />
        <button type="button" class="small" onClick={() => download(`${title}.csv`, toCsv(names, rows), 'text/csv')}>
          Download CSV
        </button>
        <button
          type="button"
          class="small"
          title="Values are unchanged. A spreadsheet may evaluate them as formulas."
          onClick={() => download(`${title}.csv`, toExactCsv(names, rows), 'text/csv')}
        >
          Download exact CSV
        </button>
      </div>
      <div class="grid" ref={ref} tabIndex={0} role="table" aria-label={title} aria-rowcount={rows.length + 1}>
        <div class="row head" role="row" style={{ gridTemplateColumns: template }}>
          {actions.map(({ label }) => (
            <span key={label} role="columnheader" />
          ))}
          {columns.map(({ name, dataTypeID }, index) => (
            <span key={index} role="columnheader" class={NUMBERS.has(dataTypeID) ? 'number' : ''} title={name}>
              {name}
            </span>
          ))}
        </div>
        <div class="body" role="rowgroup" style={{ height: `${heightPx}px` }}>
          {rows.slice(first, end).map((row, index) => (
            <div
              key={first + index}
              class="row"
              role="row"
              aria-rowindex={first + index + 2}
              style={{ gridTemplateColumns: template, top: `${(first + index) * ROW_PX}px` }}
            >
              {actions.map(({ symbol, label, run }) => (
                <span key={label} role="cell">
                  <button type="button" class="link" title={label} onClick={() => run(first + index)}>
                    {symbol}
                    <span class="unseen">
                      {label} {first + index + 1}
                    </span>
                  </button>
                </span>
              ))}
              {row.map((value, column) => (
                <span
                  key={column}
                  role="cell"
                  class={value === null ? 'null' : NUMBERS.has(columns[column]!.dataTypeID) ? 'number' : ''}
                  title={value ?? 'NULL'}
                >
                  {value ?? 'NULL'}
                </span>
              ))}
            </div>
          ))}
        </div>
      </div>
    </div>
  );
}

function widthsOf({ columns, rows }: SqlResult): number[] {
  return columns.map(({ name }, column) => {
    const longest = Math.max(name.length, ...rows.slice(0, MEASURED_ROWS).map((row) => row[column]?.length ?? 4));
    return Math.min(WIDTH_CHARACTERS.max, Math.max(WIDTH_CHARACTERS.min, longest)) + 3;
  });
}
