/** Lists the changed tables of one branch, most changed first. */
import { notesOf, sizeNote, type TableChange } from '../../api/client/changed-tables.ts';
import { formatBytes } from '../../base/format.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { Failure } from '../parts/notice.tsx';
import type { ChangedSide } from './comparison.ts';

const SHOWN_AT_MOST = 100;

export function ChangedTables({ side }: { readonly side: ChangedSide }) {
  const tables = side.tables.filter(({ isCatalog }) => !isCatalog);
  const catalogs = side.tables.filter(({ isCatalog }) => isCatalog);
  const hasDatabases = new Set(tables.map(({ database }) => database)).size > 1;
  return (
    <section aria-label={`Changed in ${side.branch.name}`}>
      <h3>Changed in {side.branch.name}</h3>
      {side.namesError !== undefined && <Failure error={side.namesError} />}
      {tables.length === 0 && <p class="quiet">No tables changed.</p>}
      {tables.length > 0 && (
        <div class="scroll">
          <table>
            <thead>
              <tr>
                <th>Table</th>
                {hasDatabases && <th>Database</th>}
                <th class="number">Data written</th>
                <th>Details</th>
              </tr>
            </thead>
            <tbody>
              {tables.slice(0, SHOWN_AT_MOST).map((table) => (
                <tr key={`${table.database}/${table.name}`}>
                  <td>{table.name.replace(/^public\./, '')}</td>
                  {hasDatabases && <td>{table.database}</td>}
                  <td class="number">{sizeOf([table])}</td>
                  <td>{[...notesOf(table), ...sizeNote(table)].join(', ')}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {tables.length > SHOWN_AT_MOST && (
        <p class="quiet">
          And {(tables.length - SHOWN_AT_MOST).toLocaleString()} more ({sizeOf(tables.slice(SHOWN_AT_MOST))} written).
        </p>
      )}
      {catalogs.length > 0 && <p class="quiet">System catalogs: {sizeOf(catalogs)} written.</p>}
    </section>
  );
}

function sizeOf(tables: readonly TableChange[]): string {
  return formatBytes(tables.reduce((sum, { pages }) => sum + pages, 0) * BLOCK_SIZE);
}
