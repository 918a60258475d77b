/** The dialog that creates a branch. */
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { useLocation } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { api, queries } from '../api.ts';
import { formatMoment } from '../format.ts';
import { branchOptions } from '../parts/branch-database.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { RunningJobs } from '../parts/jobs.tsx';
import { useRestrictedRows } from '../parts/restricted-rows.tsx';
import { isOpenToDevelopers, suggestedBase } from './suggested-base.ts';

const CONTENTS = {
  rows: 'Schema and rows',
  schema: 'Schema only',
  masked: 'Masked copy, for developers',
} as const;
type Contents = keyof typeof CONTENTS;

interface Point {
  readonly momentMs: number | undefined;
  readonly lsn?: string | undefined;
}

interface CreateBranchProps extends Point {
  readonly project: Project;
  /** The parent. */
  readonly branch: Branch;
  readonly parentChoice?: ComponentChildren;
  /** The contents that are selected until the user chooses. */
  readonly preferred?: Contents;
  readonly onClose: () => void;
}

interface NewBranchProps extends Pick<CreateBranchProps, 'project' | 'onClose'> {
  readonly branches: readonly Branch[];
}

/** Like `CreateBranch`, but it suggests a parent, and lets the user choose another. */
export function NewBranch({ project, branches, onClose }: NewBranchProps) {
  const sandboxId = useAccess().principal?.sandbox_branch_id;
  const [parent, setParent] = useState(
    () => branches.find(({ id }) => id === sandboxId) ?? suggestedBase(project, branches) ?? branches[0]!,
  );
  const parentChoice = (
    <p>
      <Choice
        label="Parent"
        value={parent.id}
        options={branchOptions(branches.filter((each) => each.id === parent.id || each.current_state === 'ready'))}
        onChange={(id) => setParent(branches.find((each) => each.id === id)!)}
      />
    </p>
  );
  const preferred = isOpenToDevelopers(project, parent) ? 'rows' : 'schema';
  return <CreateBranch {...{ project, parentChoice, preferred, onClose }} branch={parent} momentMs={undefined} />;
}

export function CreateBranch(props: CreateBranchProps) {
  const { project, branch, momentMs, lsn, parentChoice, preferred, onClose } = props;
  const [, navigate] = useLocation();
  const [name, setName] = useState('');
  const at = pointOf(props);
  // Disjoint sequences default to off for a branch of a past state, which is meant to reproduce that state exactly.
  const [wantsDisjoint, setWantsDisjoint] = useState(at === undefined);
  const { canOnBranch } = useAccess();
  const mayCopy = canOnBranch('branch.copy', branch);
  const mayMask =
    at === undefined &&
    branch.init_source !== 'masked' &&
    allows(branch, 'mask') &&
    canOnBranch('masks.manage', branch);
  const offered = (Object.keys(CONTENTS) as Contents[]).filter(
    (each) => ({ rows: mayCopy, schema: true, masked: mayMask })[each],
  );
  const [wanted, setWanted] = useState<Contents>();
  const contents = offered.find((each) => each === (wanted ?? preferred)) ?? offered[0]!;
  const isSchemaOnly = contents === 'schema';
  const isDisjoint = wantsDisjoint && allows(branch, 'disjoint_sequences') && !isSchemaOnly;
  const restrictedRows = useRestrictedRows(isSchemaOnly ? undefined : branch, undefined);
  const create = async (closed: AbortSignal) => {
    const { branch: created } = await api.request('POST /projects/:project/branches', {
      project: project.id,
      body: {
        branch: {
          parent_id: branch.id,
          ...restrictedRows.fields,
          ...(isSchemaOnly ? { init_source: 'schema-only' } : { disjoint_sequences: isDisjoint }),
          ...(name === '' ? {} : { name }),
          ...(at === undefined ? {} : { [lsn === undefined ? 'parent_timestamp' : 'parent_lsn']: at }),
        },
        endpoints: [{ type: 'read_write' }],
      },
    });
    await queries.invalidateQueries({ queryKey: ['api'] });
    if (!closed.aborted) navigate(`/${project.id}/branches/${created.id}`);
  };
  const words = ['branches', 'create', ...(name === '' ? [] : ['--name', name]), '--parent', branch.name];
  const title = `Create branch from ${branch.name}`;
  const choices = (
    <>
      {parentChoice}
      {offered.length > 1 && (
        <fieldset class="options">
          <legend>Contents</legend>
          {offered.map((each) => (
            <label key={each} class="check">
              <input type="radio" name="contents" checked={each === contents} onChange={() => setWanted(each)} />{' '}
              {CONTENTS[each]}
            </label>
          ))}
        </fieldset>
      )}
    </>
  );
  if (contents === 'masked') {
    const review = async () => navigate(`/${project.id}/rules/${branch.id}`);
    const command = ['masks', 'suggest', branch.name, '--file', 'masks.yaml'];
    return (
      <Dialog verb="Review masking rules" onConfirm={review} {...{ title, command, onClose }}>
        {choices}
        <p>Strata drafts a rule for each column of {branch.name}. You review the rules, and then create the copy.</p>
      </Dialog>
    );
  }
  return (
    <Dialog
      title={title}
      verb={isSchemaOnly ? 'Create schema-only branch' : 'Create branch'}
      command={[
        ...words,
        ...(at === undefined ? [] : ['--at', at]),
        ...(isDisjoint ? ['--disjoint-sequences'] : []),
        ...(isSchemaOnly ? ['--schema-only'] : []),
        ...restrictedRows.words,
      ]}
      onConfirm={create}
      onClose={onClose}
    >
      {choices}
      {isSchemaOnly ? (
        <p>
          The new branch gets the schema and roles of {branch.name}, but no rows.
          {!mayCopy && ` ${branch.name} is restricted, so only a maintainer can create a branch with its rows.`}
        </p>
      ) : (
        <p>
          The new branch starts with the data of {branch.name} as of{' '}
          {momentMs === undefined ? 'now' : `${formatMoment(momentMs)}${lsn === undefined ? '' : ` (LSN ${lsn})`}`}. The
          two branches share each page until one of them changes it (copy-on-write).
        </p>
      )}
      <TextField label="Name" value={name} onChange={setName} placeholder="Generated if left empty" />
      {allows(branch, 'disjoint_sequences') && !isSchemaOnly && (
        <label class="check">
          <input type="checkbox" checked={isDisjoint} onChange={() => setWantsDisjoint(!isDisjoint)} /> Use disjoint
          sequence ranges: sequences continue far ahead of those in {branch.name}, so new rows from both branches can be
          merged
        </label>
      )}
      {restrictedRows.view}
      {isSchemaOnly && (
        <RunningJobs
          matches={(job) =>
            job.project_id === project.id && job.kind === 'schema_copy' && job.branch_label === (name || job.branch_id)
          }
        />
      )}
    </Dialog>
  );
}

/** Formats the selected point in history, an LSN or a time, as a CLI argument. Returns undefined if there is none. */
export function pointOf({ momentMs, lsn }: Point): string | undefined {
  return momentMs === undefined ? undefined : (lsn ?? new Date(momentMs).toISOString());
}
