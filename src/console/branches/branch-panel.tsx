/** The panel of one branch: the daily actions and the connection string first, then its past, details and upkeep. */
import { useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import type { Action as PolicyAction } from '../../api/access/policy.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { Project } from '../../api/v2/projects.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { ConnectPanel } from '../connect/connect-panel.tsx';
import { formatMoment } from '../format.ts';
import { MomentField } from '../parts/field.tsx';
import { RunningJobs } from '../parts/jobs.tsx';
import { MaskedAge, maskedAncestor, useMasking } from '../parts/masking.tsx';
import { Failure } from '../parts/notice.tsx';
import { useShards } from '../parts/sharding.ts';
import type { Importing } from '../projects/import-database.tsx';
import { BRANCH_ACTIONS, type BranchAction } from './branch-actions.tsx';
import { BranchEndpoints } from './branch-endpoints.tsx';
import { CutoverWatch } from './cutover-watch.tsx';
import { useFollowEnding } from './follow-ending.tsx';
import { FollowStatus } from './follow-status.tsx';
import { LsnField } from './lsn-field.tsx';
import { MergeLink } from './merge-link.tsx';
import { useRestriction } from './restriction.tsx';
import { useBranchStorage } from './storage.ts';

interface BranchPanelProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly branches: readonly Branch[];
  /** The branch's endpoints, or undefined while they are loading. */
  readonly endpoints: readonly Endpoint[] | undefined;
  readonly momentMs: number | undefined;
  readonly onMoment: (momentMs: number | undefined) => void;
  readonly importing: Importing;
}

export function BranchPanel({ project, branch, branches, endpoints, momentMs, onMoment, importing }: BranchPanelProps) {
  const [isCreating, setIsCreating] = useState(false);
  const shardCount = useShards(project.id, branch.id).data?.shards.length ?? 0;
  const ownEndpoints = endpoints?.filter(({ shard }) => shard === undefined) ?? [];
  const { canOnBranch } = useAccess();
  const mayConnect = canOnBranch('branch.connect', branch) && allows(branch, 'connect');
  const common = { project, branch, branches };
  return (
    <section class="panel" aria-label={`Branch ${branch.name}`}>
      <h2>{branch.name}</h2>
      <div class="buttons branch-actions">
        {canOnBranch('branch.create', branch) && (
          <button type="button" class="primary" onClick={() => setIsCreating(true)}>
            New branch
          </button>
        )}
        {mayConnect && (
          <Link href={`/${project.id}/sql/${branch.id}`} class="button">
            Run SQL
          </Link>
        )}
        {canOnBranch('schema.read', branch) && (
          <Link href={`/${project.id}/compare/${branch.id}`} class="button">
            Compare
          </Link>
        )}
        <MergeLink branch={branch} branches={branches} />
      </div>
      <RunningJobs matches={(job) => job.branch_id === branch.id && job.kind !== 'dump_import'} />
      {ownEndpoints.length > 0 && mayConnect && (
        <>
          <h3>Connect</h3>
          <ConnectPanel project={project} branchId={branch.id} endpoints={ownEndpoints} />
        </>
      )}
      <PointInTime {...common} {...{ momentMs, onMoment }} />
      {branch.follow_method !== undefined && <FollowStatus projectId={project.id} />}
      {branch.follow_method === undefined && branch.default && <CutoverWatch projectId={project.id} />}
      <Details {...common} shardCount={shardCount} />
      {endpoints !== undefined && <BranchEndpoints {...{ project, branch, endpoints }} isSharded={shardCount > 0} />}
      <Upkeep {...common} importing={importing} />
      {isCreating && <BRANCH_ACTIONS.create {...common} momentMs={undefined} onClose={() => setIsCreating(false)} />}
    </section>
  );
}

type PartProps<Name extends keyof BranchPanelProps = never> = Pick<
  BranchPanelProps,
  'project' | 'branch' | 'branches' | Name
>;

function PointInTime({ project, branch, branches, momentMs, onMoment }: PartProps<'momentMs' | 'onMoment'>) {
  const [action, setAction] = useState<'create' | 'restore'>();
  const [error, setError] = useState<unknown>();
  const [exact, setExact] = useState<{ readonly momentMs: number | undefined; readonly lsn: string | undefined }>();
  const lsn = exact?.momentMs === momentMs ? exact?.lsn : undefined;
  const Action = action === undefined ? undefined : BRANCH_ACTIONS[action];
  const { canOnBranch } = useAccess();
  const mayAtPoint = (wanted: PolicyAction) => momentMs !== undefined && canOnBranch(wanted, branch);
  return (
    <>
      <h3>Time travel</h3>
      <MomentField
        label="Point in time"
        momentMs={momentMs}
        onChange={onMoment}
        hint="Enter a time, or click the branch’s timeline."
      />
      {allows(branch, 'use_lsn') && (
        <LsnField
          {...{ branch, momentMs, lsn }}
          onChange={(chosenMs, chosenLsn) => {
            setError(undefined);
            setExact({ momentMs: chosenMs, lsn: chosenLsn });
            onMoment(chosenMs);
          }}
          onError={setError}
        />
      )}
      <div class="buttons branch-actions minor">
        {mayAtPoint('branch.create') && (
          <button type="button" class="primary" onClick={() => setAction('create')}>
            Branch from this point
          </button>
        )}
        {mayAtPoint('branch.connect') && (
          <Link href={`/${project.id}/sql/${branch.id}/${momentMs}`} class="button">
            Query this point
          </Link>
        )}
        {mayAtPoint('schema.read') && (
          <Link href={`/${project.id}/compare/${branch.id}/${momentMs}`} class="button">
            Compare with current
          </Link>
        )}
        {canOnBranch('branch.manage', branch) && allows(branch, 'restore') && (
          <button type="button" onClick={() => setAction('restore')}>
            Restore…
          </button>
        )}
      </div>
      {error !== undefined && <Failure error={error} />}
      {Action !== undefined && (
        <Action {...{ project, branch, branches, momentMs, lsn }} onClose={() => setAction(undefined)} />
      )}
    </>
  );
}

function Details({ project, branch, branches, shardCount }: PartProps & { readonly shardCount: number }) {
  const sizes = useBranchStorage(project.id, branch.id);
  const isSharded = shardCount > 0;
  const parent = branches.find(({ id }) => id === branch.parent_id);
  const masking = useMasking(maskedAncestor(branch, branches));
  return (
    <>
      <h3>Details</h3>
      <dl>
        {branch.restricted && (
          <>
            <dt>Access</dt>
            <dd>Restricted to maintainers</dd>
          </>
        )}
        {branch.owner !== undefined && (
          <>
            <dt>Owner</dt>
            <dd>
              {branch.owner.name}
              {branch.owner.api_key_id !== undefined && ' (sandbox key)'}
            </dd>
          </>
        )}
        <dt>{parent === undefined ? 'Created' : 'Branched'}</dt>
        <dd>
          {formatMoment(Date.parse(branch.parent_timestamp ?? branch.created_at))}
          {parent !== undefined && <> from {parent.name}</>}
        </dd>
        <dt>Outbound</dt>
        <dd>{branch.outbound_connections ? 'Can' : 'Cannot'} connect to other servers</dd>
        <dt>Postgres</dt>
        <dd>{branch.pg_version}</dd>
        {branch.expires_at !== undefined && (
          <>
            <dt>Expires</dt>
            <dd>{formatMoment(Date.parse(branch.expires_at))} (deleted automatically)</dd>
          </>
        )}
        {masking !== undefined && (
          <>
            <dt>Masking</dt>
            <dd>
              {masking.branch_id !== branch.id &&
                `This branch gets newer data only by a reset. ${masking.branch_name}: `}
              <MaskedAge masking={masking} />{' '}
              <Link href={`/${project.id}/masks/${masking.branch_id}`}>Rules and samples</Link>
            </dd>
          </>
        )}
        {isSharded && (
          <>
            <dt>Sharding</dt>
            <dd>
              <Link href={`/${project.id}/shards/${branch.id}`}>{formatCount(shardCount, 'shard')}</Link>
            </dd>
          </>
        )}
        {sizes !== undefined && (
          <>
            <dt>Size</dt>
            <dd>
              {formatBytes(sizes.logical_size)}
              {isSharded && ' on the home shard'}
              {parent !== undefined && <> ({formatBytes(sizes.shared_with_parent_size)} shared with parent)</>}
            </dd>
            <dt>History</dt>
            <dd>
              {formatBytes(sizes.history_size)}
              {isSharded && ' on the home shard'}
              {sizes.oldest_timestamp !== undefined && <>, since {formatMoment(Date.parse(sizes.oldest_timestamp))}</>}
            </dd>
          </>
        )}
      </dl>
    </>
  );
}

function Upkeep({ project, branch, branches, importing }: PartProps<'importing'>) {
  const [action, setAction] = useState<BranchAction>();
  const Action = action === undefined ? undefined : BRANCH_ACTIONS[action];
  const parent = branches.find(({ id }) => id === branch.parent_id);
  const { canOnProject, canOnBranch } = useAccess();
  const may = (wanted: PolicyAction) => canOnBranch(wanted, branch);
  const mayRestore = may('branch.manage') && allows(branch, 'restore');
  const restriction = useRestriction(project, branch);
  const followEnding = useFollowEnding(branch);
  return (
    <>
      {may('branch.manage') && <h3>Manage</h3>}
      <div class="buttons branch-actions minor">
        {parent !== undefined && mayRestore && canOnBranch('branch.copy', parent) && (
          <button type="button" onClick={() => setAction('reset')}>
            Reset from parent…
          </button>
        )}
        {branches.some(({ id }) => id === branch.schema_source_id) && mayRestore && (
          <button type="button" onClick={() => setAction('resetSchema')}>
            Reset schema…
          </button>
        )}
        {importing.ask !== undefined && (
          <button type="button" onClick={importing.ask}>
            Import…
          </button>
        )}
        {may('branch.manage') && (
          <button type="button" onClick={() => setAction('rename')}>
            Rename…
          </button>
        )}
        {!branch.default && allows(branch, 'set_default') && canOnProject('project.manage', project.id) && (
          <button type="button" onClick={() => setAction('setDefault')}>
            Set as default…
          </button>
        )}
        {may('branch.protect') && allows(branch, 'protect') && !(branch.restricted && branch.protected) && (
          <button type="button" onClick={() => setAction('protect')}>
            {branch.protected ? 'Unprotect…' : 'Protect…'}
          </button>
        )}
        {may('branch.outbound') && branch.init_source !== 'masked' && (
          <button type="button" onClick={() => setAction('outbound')}>
            {branch.outbound_connections ? 'Deny outbound…' : 'Allow outbound…'}
          </button>
        )}
        {restriction.button}
        {followEnding.buttons}
        {allows(branch, 'delete') && may('branch.manage') && (
          <button type="button" class="danger" onClick={() => setAction('delete')}>
            Delete…
          </button>
        )}
      </div>
      {restriction.view}
      {followEnding.view}
      {importing.view}
      {Action !== undefined && (
        <Action {...{ project, branch, branches }} momentMs={undefined} onClose={() => setAction(undefined)} />
      )}
    </>
  );
}
