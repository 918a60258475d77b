/**
 * The History page: a branch's writes over time, its commits, and the versions of a row. Each read of the history is
 * audited and can be slow, so the page repeats one only on request.
 */
import { useInfiniteQuery, useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import { refusal } from '../../api/access/branch-rules.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { describeChanges } from '../../api/v2/history/commit-text.ts';
import type { ListedCommit } from '../../api/v2/history/commits.ts';
import type { Project } from '../../api/v2/projects.ts';
import { api } from '../api.ts';
import { usePlace } from '../navigation.ts';
import { DatabaseChoice, useBranchDatabase } from '../parts/branch-database.tsx';
import { Command } from '../parts/command.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { CommitCells, CommitDetails } from './commit.tsx';
import { RowVersions } from './row-versions.tsx';
import { WritesChart } from './writes-chart.tsx';

const HOUR_MS = 3_600_000;
const PERIODS = [
  ['1', 'Last hour'],
  ['24', 'Last 24 hours'],
  ['168', 'Last 7 days'],
  ['720', 'Last 30 days'],
] as const;
const ORDERS = [
  ['newest', 'Newest first'],
  ['largest', 'Largest first'],
] as const;
const ITEMS_MAX = 6;

interface Search {
  readonly hours: string;
  /** The time of the search, at which the period ends. */
  readonly atMs: number;
  /** The intervals of the chart that the user has zoomed into, the innermost last. */
  readonly zooms: readonly { readonly since: string; readonly until: string }[];
  readonly order: (typeof ORDERS)[number][0];
  readonly table: string;
  readonly rowKey: string;
}

interface HistoryPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
  readonly commitId: string | undefined;
}

export function HistoryPage({ project, branchId, commitId }: HistoryPageProps) {
  const target = useBranchDatabase(project, branchId, {
    databaseName: usePlace().database,
    needs: 'rows.read',
    connects: false,
  });
  const [search, setSearch] = useState<Search>({
    hours: '24',
    atMs: Date.now(),
    zooms: [],
    order: 'newest',
    table: '',
    rowKey: '',
  });
  const change = (fields: Partial<Search>) => setSearch({ ...search, ...fields });
  const { branch, database } = target;
  const trait = branch?.refused_operations?.read_history;
  const content = () => {
    if (branch === undefined || database === undefined) return target.error === null && <Loading />;
    if (trait !== undefined)
      return (
        <Empty>
          <p class="sentence">{refusal('read_history', trait, `branch ${branch.name}`).message}.</p>
        </Empty>
      );
    if (commitId !== undefined) return <CommitDetails key={commitId} branch={branch} id={commitId} />;
    const { table, rowKey, atMs } = search;
    return (
      <>
        <SearchForm {...{ search, change }} />
        {table !== '' && rowKey !== '' ? (
          <RowVersions key={atMs} {...{ branch, table, rowKey }} database={database.name} />
        ) : (
          <Commits {...{ branch, search, change }} database={database.name} />
        )}
      </>
    );
  };
  return (
    <div class="page wide history">
      <div class="toolbar">
        <h1>History</h1>
        {commitId === undefined && <DatabaseChoice target={target} />}
      </div>
      {target.error !== null && <Failure error={target.error} />}
      {content()}
    </div>
  );
}

interface SearchProps {
  readonly search: Search;
  readonly change: (fields: Partial<Search>) => void;
}

function SearchForm({ search, change }: SearchProps) {
  const [table, setTable] = useState(search.table);
  const [rowKey, setRowKey] = useState(search.rowKey);
  return (
    <form
      class="toolbar"
      onSubmit={(event) => {
        event.preventDefault();
        change({ table: table.trim(), rowKey, atMs: Date.now() });
      }}
    >
      <TextField label="Table" value={table} onChange={setTable} placeholder="All tables" />
      {table !== '' && <TextField label="Row key" value={rowKey} onChange={setRowKey} placeholder="All rows" />}
      <button type="submit">Search</button>
    </form>
  );
}

function Commits({
  branch,
  database,
  search,
  change,
}: SearchProps & { readonly branch: Branch; readonly database: string }) {
  const { hours, atMs, zooms, order } = search;
  const range = zooms.at(-1) ?? { since: new Date(atMs - Number(hours) * HOUR_MS).toISOString(), until: undefined };
  const query = { since: range.since, until: range.until, db_name: database, table: search.table || undefined };
  const params = branchParams(branch);
  const writes = useQuery({
    queryKey: ['writes', branch.id, query, atMs],
    queryFn: ({ signal }) =>
      api.request('GET /projects/:project/branches/:branch/write_counts', { ...params, query, signal }),
  });
  const { data, error, hasNextPage, fetchNextPage, isFetching } = useInfiniteQuery({
    queryKey: ['commits', branch.id, query, order, atMs],
    queryFn: ({ pageParam: before, signal }) =>
      api.request('GET /projects/:project/branches/:branch/commits', {
        ...params,
        query: { ...query, order, before },
        signal,
      }),
    initialPageParam: undefined as string | undefined,
    getNextPageParam: (page) => page.pagination?.before,
  });
  const commits = data?.pages.flatMap((page) => page.commits);
  const failure = error ?? writes.error;
  return (
    <>
      <div class="toolbar">
        <Choice
          label="Period"
          value={hours}
          options={PERIODS}
          onChange={(hours) => change({ hours, zooms: [], atMs: Date.now() })}
        />
        <Choice
          label="Order"
          value={order}
          options={ORDERS}
          onChange={(each) => change({ order: each as Search['order'] })}
        />
        {range.until !== undefined && (
          <button type="button" onClick={() => change({ zooms: zooms.slice(0, -1) })}>
            Zoom out
          </button>
        )}
      </div>
      {failure !== null ? (
        <Failure error={failure} />
      ) : (
        <WritesChart
          intervals={writes.data?.intervals}
          onZoom={(interval) => change({ zooms: [...zooms, interval] })}
        />
      )}
      <Command
        words={[
          ...['history', 'list', branch.name, '--database', database, '--since', range.since],
          ...(range.until === undefined ? [] : ['--until', range.until]),
          ...(query.table === undefined ? [] : ['--table', query.table]),
          ...(order === 'largest' ? ['--largest'] : []),
        ]}
      />
      {[...new Set(data?.pages.flatMap((page) => page.notes ?? []))].map((note) => (
        <p key={note} class="sentence" role="note">
          {note}.
        </p>
      ))}
      {commits === undefined && error === null && <Loading />}
      {commits?.length === 0 && <Empty>No commits in this period.</Empty>}
      {commits !== undefined && commits.length > 0 && <CommitTable {...{ branch, commits }} />}
      {hasNextPage && (
        <button type="button" disabled={isFetching} onClick={() => void fetchNextPage()}>
          Show older commits
        </button>
      )}
    </>
  );
}

function CommitTable({ branch, commits }: { readonly branch: Branch; readonly commits: readonly ListedCommit[] }) {
  return (
    <div class="scroll" tabIndex={0}>
      <table class="commits" aria-label="Commits">
        <thead>
          <tr>
            <th>Commit</th>
            <th>Time</th>
            <th class="number">Rows</th>
            <th>
              Changes <small>+inserted ~updated -deleted</small>
            </th>
          </tr>
        </thead>
        <tbody>
          {commits.map((commit) => (
            <tr key={commit.id}>
              <CommitCells {...{ branch, commit }} />
              <td class="number">{commit.rows === 0 ? '–' : commit.rows.toLocaleString()}</td>
              <td>{describeChanges(commit, ITEMS_MAX)}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
