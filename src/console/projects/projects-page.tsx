import { useState } from 'preact/hooks';
import { Link, useLocation } from 'wouter-preact';
import { useAccess, useIsTeam, useProjects } from '../access.ts';
import { api } from '../api.ts';
import { formatAgo } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { TextField } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { FollowDialogs } from './follow-database.tsx';
import { useImporting } from './import-database.tsx';

export function ProjectsPage() {
  const { data, error } = useProjects();
  const mayCreate = useAccess().can('platform.manage');
  const isTeam = useIsTeam();
  const [isCreating, setIsCreating] = useState(false);
  const [isFollowing, setIsFollowing] = useState(false);
  const importing = useImporting();
  if (error !== null) return <Failure error={error} />;
  if (data === undefined) return <Loading />;
  return (
    <div class="page" {...importing.dropTarget}>
      <div class="toolbar">
        <h1>Projects</h1>
        {isTeam && (
          <Link href="/keys" class="button">
            API keys
          </Link>
        )}
        {mayCreate && (
          <button type="button" onClick={importing.ask}>
            Import a database
          </button>
        )}
        {mayCreate && (
          <button type="button" onClick={() => setIsFollowing(true)}>
            Follow a database
          </button>
        )}
        {mayCreate && (
          <button type="button" class="primary" onClick={() => setIsCreating(true)}>
            New project
          </button>
        )}
      </div>
      <Command words={['projects', 'list']} />
      {importing.view}
      {data.projects.length === 0 && (
        <Empty>
          {mayCreate
            ? 'No projects yet. Each project has its own databases, branches and roles.'
            : 'You are not a member of any project yet. Ask a maintainer to add you.'}
        </Empty>
      )}
      <ul class="cards">
        {data.projects.map((project) => (
          <li key={project.id}>
            <Link href={`/${project.id}/overview`}>{project.name}</Link>
            {project.incomplete && <span class="tag">importing</span>}
            <span class="quiet">
              Postgres {project.pg_version}, created {formatAgo(Date.parse(project.created_at))}
            </span>
          </li>
        ))}
      </ul>
      <FollowDialogs isOpen={isFollowing} onClose={() => setIsFollowing(false)} />
      {isCreating && <CreateProject onClose={() => setIsCreating(false)} />}
    </div>
  );
}

function CreateProject({ onClose }: { readonly onClose: () => void }) {
  const [name, setName] = useState('');
  const [, navigate] = useLocation();
  const create = async (closed: AbortSignal) => {
    const { project } = await api.request('POST /projects', {
      body: {
        project: name === '' ? {} : { name },
      },
    });
    if (!closed.aborted) navigate(`/${project.id}/overview`);
  };
  return (
    <Dialog
      title="New project"
      verb="Create project"
      command={['projects', 'create', ...(name === '' ? [] : ['--name', name])]}
      onConfirm={create}
      onClose={onClose}
    >
      <TextField label="Name" value={name} onChange={setName} placeholder="Generated if left empty" />
    </Dialog>
  );
}
