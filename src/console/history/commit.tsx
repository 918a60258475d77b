/** One commit: its cells in a list, and its exact changes. */
import { useQuery } from '@tanstack/preact-query';
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { allows, branchParams, countRows } from '../../api/v2/client-helpers.ts';
import { describeChanges, describeOrigin, describeSourceCommits } from '../../api/v2/history/commit-text.ts';
import type { CommitDifference, HistoryCommit } from '../../api/v2/history/commits.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';
import { formatMoment } from '../format.ts';
import { TableChanges } from '../merge/row-changes.tsx';
import { Command } from '../parts/command.tsx';
import { Failure, Loading } from '../parts/notice.tsx';

const SHOWN_ROWS = 100;
const VALUE_LENGTH_MAX = 10_000;

/** The table cells with a commit's ID and time. */
export function CommitCells({ branch, commit }: { readonly branch: Branch; readonly commit: HistoryCommit }) {
  return (
    <>
      <td>
        <Link href={`/${branch.project_id}/history/${branch.id}/${commit.id}`}>{commit.id}</Link>
      </td>
      <td title={commit.committed_at}>
        {formatMoment(Date.parse(commit.committed_at))}
        <div class="quiet">{describeOrigin(commit)}</div>
      </td>
    </>
  );
}

export function CommitDetails({ branch, id }: { readonly branch: Branch; readonly id: string }) {
  const { data, error } = useQuery({
    queryKey: ['commit', branch.id, id],
    queryFn: ({ signal }) =>
      api.request('GET /projects/:project/branches/:branch/commits/:commit', {
        ...{ ...branchParams(branch), commit: id, signal },
        query: { rows: SHOWN_ROWS, value_length: VALUE_LENGTH_MAX },
      }),
    gcTime: 0,
  });
  return (
    <section class="review" aria-label={`Commit ${id}`}>
      <div class="toolbar">
        <h2>Commit {id}</h2>
        <Link href={`/${branch.project_id}/history/${branch.id}`} class="button">
          All commits
        </Link>
      </div>
      <Command words={['history', 'show', id, '--branch', branch.name]} />
      {error !== null && <Failure error={error} />}
      {data === undefined && error === null && <Loading />}
      {data !== undefined && <Difference {...data} />}
      {data !== undefined && <Revert branch={branch} commit={data.commit} />}
    </section>
  );
}

function Difference({ commit, rows: { databases }, source_commits: sources = [] }: CommitDifference) {
  const facts = [formatMoment(Date.parse(commit.committed_at)), commit.db_name, describeOrigin(commit)];
  const tables = databases.flatMap(({ name: database, tables }) =>
    tables.map((table) => ({ ...table, db_name: database, cells_by_rule: 0 })),
  );
  const notes = [
    ...describeSourceCommits(sources, SHOWN_ROWS),
    ...databases.flatMap(({ notes }) => notes),
    ...tables.flatMap(({ name, notes }) => notes.map((note) => `${name}: ${note}`)),
  ];
  return (
    <>
      <p>{facts.filter(Boolean).join(' · ')}</p>
      {commit.schema_changes.length > 0 && <p>Schema: {describeChanges({ ...commit, tables: [] }, Infinity)}</p>}
      {tables
        .filter((table) => countRows(table) > 0)
        .map((table) => {
          const name = `${table.schema_name}.${table.name}`;
          return <TableChanges key={`${table.db_name} ${name}`} {...{ table, name }} />;
        })}
      {notes.map((note) => (
        <p key={note} class="quiet">
          {note}
        </p>
      ))}
    </>
  );
}

function Revert({ branch, commit }: { readonly branch: Branch; readonly commit: HistoryCommit }) {
  const mayManage = useAccess().canOnBranch('branch.manage', branch);
  if (!mayManage || !allows(branch, 'preview_revert') || commit.backup_branch_id !== undefined) return null;
  const isFollowed = !allows(branch, 'revert');
  return (
    <section aria-labelledby="revert">
      <h2 id="revert">Revert this commit</h2>
      <p>
        {isFollowed
          ? 'This command prints a repair script for you to run on the source.'
          : 'This command previews a revert, which keeps all later changes. Run it without --preview to apply it.'}
        {commit.source?.is_mixed === true &&
          ' Select the rows with --table, and with --key or --where. It names the commits that it undoes.'}
      </p>
      <Command words={['revert', commit.id, '--branch', branch.name, isFollowed ? '--script' : '--preview']} />
    </section>
  );
}
