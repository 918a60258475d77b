/** The versions of one row, newest first, with their commits. */
import { useInfiniteQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { RowVersion } from '../../api/v2/history/commits.ts';
import { api } from '../api.ts';
import { Value } from '../merge/value.tsx';
import { Command } from '../parts/command.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { CommitCells } from './commit.tsx';

const CHANGES = { insert: 'Inserted', update: 'Updated', delete: 'Deleted', earlier: 'Earlier' } as const;
const VALUE_LENGTH_MAX = 10_000;

interface RowVersionsProps {
  readonly branch: Branch;
  readonly database: string;
  readonly table: string;
  /** As `strata history row` takes it. */
  readonly rowKey: string;
}

export function RowVersions({ branch, database, table, rowKey }: RowVersionsProps) {
  // Each new view reads the row again.
  const [openedAtMs] = useState(() => Date.now());
  const query = { db_name: database, table, key: rowKey, value_length: VALUE_LENGTH_MAX };
  const { data, error, hasNextPage, fetchNextPage, isFetching } = useInfiniteQuery({
    queryKey: ['row versions', branch.id, query, openedAtMs],
    queryFn: ({ pageParam: before, signal }) =>
      api.request('GET /projects/:project/branches/:branch/row_history', {
        ...branchParams(branch),
        query: { ...query, before },
        signal,
      }),
    initialPageParam: undefined as string | undefined,
    getNextPageParam: (page) => page.pagination?.before,
    gcTime: 0,
  });
  const versions = data?.pages.flatMap((page) => page.versions) ?? [];
  return (
    <>
      <Command
        words={[
          'history',
          'row',
          '--branch',
          branch.name,
          '--database',
          database,
          ...(rowKey.startsWith('-') ? ['--'] : []),
          table,
          rowKey,
        ]}
      />
      {error !== null && <Failure error={error} />}
      {data !== undefined && versions.length === 0 && <Empty>The retained history has no row with this key.</Empty>}
      {versions.length > 0 && (
        <div class="scroll" tabIndex={0}>
          <table class="commits" aria-label="Versions">
            <thead>
              <tr>
                <th>Commit</th>
                <th>Time</th>
                <th>Change</th>
                <th>Values</th>
              </tr>
            </thead>
            <tbody>
              {versions.map(({ commit, ...version }) => (
                <tr key={commit?.id ?? ''}>
                  {commit === undefined ? (
                    <td colSpan={2}>Before the retained history</td>
                  ) : (
                    <CommitCells {...{ branch, commit }} />
                  )}
                  <td>{CHANGES[version.change]}</td>
                  <td>
                    <Values {...version} />
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {data?.pages.at(-1)!.notes.map((note) => (
        <p key={note} class="quiet sentence">
          {note}.
        </p>
      ))}
      {isFetching && <Loading />}
      {hasNextPage && (
        <button type="button" disabled={isFetching} onClick={() => void fetchNextPage()}>
          Show older versions
        </button>
      )}
    </>
  );
}

/** An update shows only its changed columns. */
function Values({ row = {}, changed_columns: changed, truncated_columns: truncated = [] }: RowVersion) {
  if (changed?.length === 0) return <i class="quiet">No value changed</i>;
  return (changed ?? Object.keys(row)).map((column) => (
    <div key={column}>
      <span class="quiet">{column}</span> <Value value={row[column] ?? null} />
      {truncated.includes(column) && '…'}
    </div>
  ));
}
