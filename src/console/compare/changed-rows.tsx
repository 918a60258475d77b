/** Compares rows on request, and offers to restore missing or changed rows. */
import { useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import type { TableDifference } from '../../api/v2/diffs.ts';
import type { Project } from '../../api/v2/projects.ts';
import { countRows } from '../../api/v2/client-helpers.ts';
import { Dialog } from '../parts/dialog.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { useRestrictedRows } from '../parts/restricted-rows.tsx';
import { useWriteLock } from '../parts/write-lock.tsx';
import { ResultTable } from '../sql/result-table.tsx';
import { type Base, keyOf } from './comparison.ts';
import type { Wanted } from './patch-statements.ts';
import { restoreRows, compareRows, rowsOf, WAYS } from './row-differences.ts';

interface ChangedRowsProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly base: Base;
  readonly database: string;
  /** The role that restores rows, or undefined if the user cannot connect. */
  readonly role: string | undefined;
}

export function ChangedRows({ project, branch, base, database, role }: ChangedRowsProps) {
  const [isWanted, setIsWanted] = useState(false);
  const [shown, setShown] = useState<string>();
  const [brought, setBrought] = useState<TableDifference>();
  const lock = useWriteLock(branch);
  const { data, error, isFetching, refetch } = useQuery({
    queryKey: ['compare rows', branch.id, keyOf(base), database],
    queryFn: ({ signal }) => compareRows(project.id, branch, base, database, { signal }),
    enabled: isWanted,
    gcTime: 0,
  });
  const [here, there] = base.kind === 'branch' ? [branch.name, base.branch.name] : ['current', 'past'];
  const table = data?.find((each) => nameOf(each) === shown);
  return (
    <section aria-label="Rows">
      <button type="button" disabled={isFetching} onClick={() => (isWanted ? void refetch() : setIsWanted(true))}>
        Compare rows
      </button>
      {error !== null && <Failure error={error} />}
      {isFetching && <Loading />}
      {data?.length === 0 && <p>No row differences.</p>}
      {data !== undefined && data.length > 0 && role !== undefined && lock.view}
      {data !== undefined && data.length > 0 && (
        <div class="scroll" tabIndex={0}>
          <table>
            <thead>
              <tr>
                <th>Table</th>
                <th class="number">Only in {here}</th>
                <th class="number">Changed</th>
                <th class="number">Only in {there}</th>
              </tr>
            </thead>
            <tbody>
              {data.map((each) => (
                <tr key={nameOf(each)}>
                  <td>
                    {nameOf(each)} {each.notes.length > 0 && <small>{each.notes.join('; ')}</small>}
                    <span class="buttons" hidden={countRows(each) === 0}>
                      <button
                        type="button"
                        class="small"
                        aria-pressed={each === table}
                        onClick={() => setShown(each === table ? undefined : nameOf(each))}
                      >
                        View rows<span class="unseen"> of {nameOf(each)}</span>
                      </button>
                      {role !== undefined && (
                        <button type="button" class="small" disabled={lock.isLocked} onClick={() => setBrought(each)}>
                          Restore rows…<span class="unseen"> of {nameOf(each)}</span>
                        </button>
                      )}
                    </span>
                  </td>
                  <td class="number">{each.inserted_rows.toLocaleString()}</td>
                  <td class="number">{each.updated_rows.toLocaleString()}</td>
                  <td class="number">{each.deleted_rows.toLocaleString()}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {table !== undefined && (
        <>
          {countRows(table) > table.rows.length && (
            <p class="quiet">
              Showing {table.rows.length} of {countRows(table).toLocaleString()} rows that differ.
            </p>
          )}
          <ResultTable result={rowsOf(table, here, there)} title={nameOf(table)} />
        </>
      )}
      {brought !== undefined && !lock.isLocked && role !== undefined && (
        <BringBack
          {...{ branch, base, database }}
          table={brought}
          onConfirm={async (wanted, opening) => {
            await restoreRows(project.id, branch, base, database, brought, wanted, { role, ...opening });
            void refetch();
          }}
          onClose={() => setBrought(undefined)}
        />
      )}
    </section>
  );
}

interface BringBackProps {
  readonly branch: Branch;
  readonly base: Base;
  readonly database: string;
  readonly table: TableDifference;
  readonly onConfirm: (wanted: Wanted, opening: { readonly open?: boolean }) => Promise<void>;
  readonly onClose: () => void;
}

function BringBack({ branch, base, database, table, onConfirm, onClose }: BringBackProps) {
  const [wanted, setWanted] = useState<Wanted>({ INSERT: table.deleted_rows > 0, UPDATE: false, DELETE: false });
  const at = base.kind === 'moment' ? ['--to', new Date(base.momentMs).toISOString()] : [];
  const source = base.kind === 'branch' ? base.branch : branch;
  const restrictedRows = useRestrictedRows(source, branch);
  return (
    <Dialog
      title={`Restore rows of ${nameOf(table)}`}
      verb="Restore rows"
      command={[
        'branches',
        'diff',
        source.name,
        branch.name,
        ...at,
        '--database',
        database,
        '--table',
        nameOf(table),
        '--sql',
      ]}
      onConfirm={() => onConfirm(wanted, restrictedRows.fields)}
      onClose={onClose}
    >
      <p>
        The changes are applied to {branch.name} in one transaction.
        {restrictedRows.view === null && ' Connections stay open.'}
      </p>
      {WAYS.map(([way, field, text]) => (
        <p key={way}>
          <label class="check">
            <input
              type="checkbox"
              checked={wanted[way]}
              disabled={table[field] === 0}
              onChange={() => setWanted({ ...wanted, [way]: !wanted[way] })}
            />{' '}
            {text}: {table[field].toLocaleString()}
          </label>
        </p>
      ))}
      {restrictedRows.view}
      <p class="quiet">The command below prints all three kinds of change as a SQL script for psql.</p>
    </Dialog>
  );
}

function nameOf({ schema_name: schema, name }: TableDifference): string {
  return schema === 'public' ? name : `${schema}.${name}`;
}
