/**
 * The Compare page: the schema differences and changed tables between a branch and another branch, or its own past
 * state.
 */
import { useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import { Link, useLocation } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { BRANCH_ACTIONS } from '../branches/branch-actions.tsx';
import { useBranchPairs } from '../branches/merge-link.tsx';
import { usePlace } from '../navigation.ts';
import { DatabaseChoice, branchOptions, useBranchDatabase } from '../parts/branch-database.tsx';
import { formatMoment } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Choice, MomentField } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { ChangedRows } from './changed-rows.tsx';
import { ChangedTables } from './changed-tables.tsx';
import { type Base, compareSchemas, compareTables, keyOf } from './comparison.ts';
import { SchemaDiff } from './schema-diff.tsx';

const ITSELF = 'itself';
const HOUR_MS = 3_600_000;

interface ComparePageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
  /**
   * What to compare the branch with: another branch's ID, or a past time of the same branch in milliseconds. Defaults
   * to the parent branch.
   */
  readonly baseText: string | undefined;
}

export function ComparePage({ project, branchId, baseText }: ComparePageProps) {
  const [, navigate] = useLocation();
  const target = useBranchDatabase(project, branchId, { needs: 'schema.read', databaseName: usePlace().database });
  const { branch, branches, database } = target;
  if (target.error !== null) {
    return (
      <div class="page wide">
        <div class="toolbar">
          <DatabaseChoice target={target} />
        </div>
        <Failure error={target.error} />
      </div>
    );
  }
  if (branch === undefined || database === undefined) return <Loading />;
  const base = baseOf(branches, branch, baseText);
  const goTo = (value: string | number) => navigate(`/${project.id}/compare/${branch.id}/${value}`, { replace: true });
  const others = branches.filter(({ id }) => id !== branch.id);
  return (
    <div class="page wide">
      <h1>
        Compare {branch.name} with {base?.kind === 'branch' ? base.branch.name : 'an earlier point in time'}
      </h1>
      <div class="toolbar">
        <DatabaseChoice target={target} />
        <Choice
          label="Compare with"
          value={base?.kind === 'branch' ? base.branch.id : ITSELF}
          options={[[ITSELF, 'Earlier point in time'], ...branchOptions(others)]}
          onChange={(id) => goTo(id === ITSELF ? defaultMomentMs(branch) : id)}
        />
        {base?.kind !== 'branch' && (
          <MomentField
            label="Point in time"
            momentMs={base?.momentMs}
            onChange={(ms) => ms !== undefined && goTo(ms)}
          />
        )}
      </div>
      {base === undefined ? (
        <Empty>Select a point in time or another branch to compare with {branch.name}.</Empty>
      ) : (
        <Comparison
          key={`${branch.id}/${keyOf(base)}`}
          {...{ project, branch, branches, base }}
          database={database.name}
          role={target.uri === undefined ? undefined : target.role}
        />
      )}
    </div>
  );
}

function baseOf(branches: readonly Branch[], branch: Branch, text: string | undefined): Base | undefined {
  if (text !== undefined && /^\d+$/.test(text)) return { kind: 'moment', momentMs: Number(text) };
  const other = branches.find(({ id }) => id === (text ?? branch.parent_id));
  return other === undefined ? undefined : { kind: 'branch', branch: other };
}

/** Returns the time one hour ago, or just after the branch point if the branch is younger. */
function defaultMomentMs(branch: Branch): number {
  const [beganMs, nowMs] = [Date.parse(branch.parent_timestamp ?? branch.created_at), Date.now()];
  if (beganMs < nowMs - HOUR_MS) return nowMs - HOUR_MS;
  // The history of a schema-only or masked branch begins when its copy ends. The API does not report that time.
  return branch.init_source === 'parent-data' ? Math.min(beganMs + 1000, nowMs) : nowMs;
}

interface ComparisonProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly branches: readonly Branch[];
  readonly base: Base;
  readonly database: string;
  readonly role: string | undefined;
}

function Comparison({ project, branch, branches, base, database, role }: ComparisonProps) {
  const [isRestoring, setIsRestoring] = useState(false);
  const { canOnBranch } = useAccess();
  const mayConnect = (each: Branch) => canOnBranch('branch.connect', each);
  const source = base.kind === 'branch' ? base.branch : branch;
  // Do not cache the schema or table comparison, because each is only valid for the time of its request.
  const schema = useQuery({
    queryKey: ['compare schemas', branch.id, keyOf(base), database],
    queryFn: ({ signal }) => compareSchemas(project.id, branch, base, database, signal),
    gcTime: 0,
  });
  const pairs = useBranchPairs(project.id);
  const areComparable = pairs.canCompareRows(branch, source);
  // A schema-only branch has new files for all tables, so its pages say nothing about its source.
  const isSchemaCopy = (copy: Branch, other: Branch) =>
    copy.init_source === 'schema-only' && other.id !== copy.id && other.parent_id !== copy.id;
  const sharesPages = areComparable && !isSchemaCopy(branch, source) && !isSchemaCopy(source, branch);
  const listsTables = sharesPages && [branch, source].every((each) => allows(each, 'list_pages'));
  const tables = useQuery({
    queryKey: ['compare tables', branch.id, keyOf(base)],
    queryFn: ({ signal }) =>
      compareTables(project.id, branch, base, (each) => mayConnect(each) && allows(each, 'connect'), signal),
    enabled: listsTables,
    gcTime: 0,
  });
  const Restore = BRANCH_ACTIONS.restore;
  const isPast = base.kind === 'moment';
  const momentMs = isPast ? base.momentMs : undefined;
  const at = momentMs === undefined ? undefined : new Date(momentMs).toISOString();
  const other = base.kind === 'branch' ? [base.branch.name] : [];
  return (
    <div class="comparison">
      <div class="buttons">
        <button
          type="button"
          disabled={schema.isFetching || tables.isFetching}
          onClick={() => void Promise.all([schema.refetch(), listsTables && tables.refetch()])}
        >
          Refresh
        </button>
        {momentMs !== undefined && mayConnect(branch) && (
          <Link href={`/${project.id}/sql/${branch.id}/${momentMs}`} class="button">
            Query this point
          </Link>
        )}
        {base.kind === 'branch' && canOnBranch('rows.read', branch) && pairs.canMerge(branch, source) && (
          <Link href={`/${project.id}/merge/${branch.id}/${base.branch.id}`} class="button">
            {canOnBranch('branch.manage', source) ? 'Merge' : 'Request merge'} into {base.branch.name}…
          </Link>
        )}
        {allows(branch, 'restore') && canOnBranch('branch.manage', branch) && canOnBranch('branch.copy', source) && (
          <button type="button" onClick={() => setIsRestoring(true)}>
            Restore {branch.name} {base.kind === 'branch' ? `from ${base.branch.name}` : 'to this point'}…
          </button>
        )}
      </div>
      <h2>Tables</h2>
      {listsTables && (
        <Command words={['branches', 'changes', branch.name, ...other, ...(at === undefined ? [] : ['--from', at])]} />
      )}
      {tables.error !== null && <Failure error={tables.error} />}
      {tables.isFetching && <Loading />}
      <div class="runs">
        {tables.data?.map((side) => (
          <ChangedTables key={side.branch.id} side={side} />
        ))}
      </div>
      {![branch, source].every(mayConnect) && (
        <p class="quiet">Changed tables are listed only for your own branches.</p>
      )}
      {areComparable && [branch, source].every((each) => canOnBranch('rows.read', each)) && (
        <ChangedRows {...{ project, branch, base, database, role }} />
      )}
      <h2>Schema</h2>
      <Command
        words={[
          'branches',
          'schema-diff',
          branch.name,
          ...other,
          ...(at === undefined ? [] : ['--from', at]),
          '--database',
          database,
        ]}
      />
      {schema.error !== null && <Failure error={schema.error} />}
      {schema.isFetching && <Loading />}
      {schema.data === '' && <p>No schema differences.</p>}
      {schema.data !== undefined && schema.data !== '' && (
        <>
          <p>
            <span class="added">+ {isPast ? 'in the current schema' : `in ${branch.name}`},</span>{' '}
            <span class="removed">
              - {isPast ? `in the schema at ${formatMoment(base.momentMs)}` : `in ${base.branch.name}`}
            </span>
          </p>
          <SchemaDiff diff={schema.data} />
        </>
      )}
      {isRestoring && (
        <Restore
          {...{ project, branch, branches, momentMs }}
          sourceName={base.kind === 'branch' ? base.branch.name : undefined}
          onClose={() => setIsRestoring(false)}
        />
      )}
    </div>
  );
}
