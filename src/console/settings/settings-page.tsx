/** The Settings page: project settings, allowed IP addresses and API keys. */
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import type { ApiKey } from '../../api/v2/accounts.ts';
import type { Project } from '../../api/v2/projects.ts';
import { api, useApi } from '../api.ts';
import { formatAgo, formatMoment } from '../format.ts';
import { Command, CopyButton } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { TextField } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';

const HOUR_SECONDS = 3600;

export function SettingsPage({ project }: { readonly project: Project }) {
  return (
    <div class="page">
      <h1>Settings for {project.name}</h1>
      <ProjectSettings project={project} />
      <ApiKeys project={project} />
    </div>
  );
}

function ProjectSettings({ project }: { readonly project: Project }) {
  const [name, setName] = useState(project.name);
  const [hours, setHours] = useState(String(project.history_retention_seconds / HOUR_SECONDS));
  const [addresses, setAddresses] = useState((project.settings.allowed_ips?.ips ?? []).join(', '));
  const save = async () => {
    const ips = addresses.split(/[\s,]+/).filter((each) => each !== '');
    await api.request('PATCH /projects/:project', {
      project: project.id,
      body: {
        project: {
          name,
          history_retention_seconds: Math.round(Number(hours) * HOUR_SECONDS),
          settings: { allowed_ips: { ...project.settings.allowed_ips, ips } },
        },
      },
    });
  };
  return (
    <Form title="Project" onSave={save}>
      <TextField label="Name" value={name} onChange={setName} isRequired />
      <TextField
        label="Retention period (hours)"
        value={hours}
        onChange={setHours}
        isRequired
        hint="How much history is kept for point-in-time branches, restores and queries: from 6 to 720 hours (30 days)."
      />
      <TextField
        label="Allowed IP addresses"
        value={addresses}
        onChange={setAddresses}
        placeholder="All addresses"
        hint={
          'For example: 203.0.113.5, 203.0.113.0/24, 203.0.113.5-203.0.113.9. ' +
          'Clients on the Strata host connect from 127.0.0.1.'
        }
      />
      <Command words={['projects', 'update', project.name, '--name', name, '--retention', `${hours}h`]} />
    </Form>
  );
}

interface FormProps {
  readonly title: string;
  readonly onSave: () => Promise<void>;
  readonly children: ComponentChildren;
}

function Form({ title, onSave, children }: FormProps) {
  const [outcome, setOutcome] = useState<'saving' | 'saved' | Error>();
  const save = (event: Event) => {
    event.preventDefault();
    setOutcome('saving');
    onSave().then(
      () => setOutcome('saved'),
      (error: unknown) => setOutcome(error instanceof Error ? error : new Error(String(error))),
    );
  };
  return (
    <form onSubmit={save} aria-label={title}>
      <h2>{title}</h2>
      {children}
      {outcome instanceof Error && <Failure error={outcome} />}
      <div class="buttons">
        <button type="submit" class="primary" disabled={outcome === 'saving'}>
          Save
        </button>
        <span role="status">{outcome === 'saved' && 'Saved.'}</span>
      </div>
    </form>
  );
}

/** Lists the API keys that grant access to this project. */
function ApiKeys({ project }: { readonly project: Project }) {
  const { data, error } = useApi('GET /api_keys', {});
  const [isCreating, setIsCreating] = useState(false);
  const [revoked, setRevoked] = useState<ApiKey>();
  const [created, setCreated] = useState<string>();
  const keys = data?.filter((key) => key.project_id === undefined || key.project_id === project.id);
  return (
    <section aria-label="API keys">
      <div class="toolbar">
        <h2>API keys</h2>
        <button type="button" onClick={() => setIsCreating(true)}>
          New API key
        </button>
      </div>
      {error !== null && <Failure error={error} />}
      {keys === undefined && error === null && <Loading />}
      {created !== undefined && (
        <p role="status">
          New API key (shown only once): <code>{created}</code> <CopyButton text={created} />
        </p>
      )}
      {keys?.length === 0 && <Empty>No API keys grant access to this project.</Empty>}
      <ul class="cards">
        {keys?.map((key) => (
          <li key={key.id}>
            <span>
              {key.name} <span class="tag">{key.project_id === undefined ? 'all projects' : 'this project'}</span>{' '}
              {key.scope !== undefined && <span class="tag">{key.scope}</span>}
            </span>
            <span class="quiet" title={formatMoment(Date.parse(key.last_used_at ?? key.created_at))}>
              {key.last_used_at === undefined ? 'never used ' : `last used ${formatAgo(Date.parse(key.last_used_at))} `}
              <button type="button" class="small danger" onClick={() => setRevoked(key)}>
                Revoke<span class="unseen"> {key.name}</span>
              </button>
            </span>
          </li>
        ))}
      </ul>
      {isCreating && <CreateKey project={project} onCreated={setCreated} onClose={() => setIsCreating(false)} />}
      {revoked !== undefined && (
        <Dialog
          title={`Revoke ${revoked.name}`}
          verb="Revoke"
          isDangerous
          command={['api-keys', 'revoke', String(revoked.id)]}
          onConfirm={() => api.request('DELETE /api_keys/:key', { key: String(revoked.id) })}
          onClose={() => setRevoked(undefined)}
        >
          <p>The key stops working immediately. Any browser that signed in with it is signed out.</p>
        </Dialog>
      )}
    </section>
  );
}

interface CreateKeyProps {
  readonly project: Project;
  readonly onCreated: (key: string) => void;
  readonly onClose: () => void;
}

function CreateKey({ project, onCreated, onClose }: CreateKeyProps) {
  const [name, setName] = useState('');
  const [isReadOnly, setIsReadOnly] = useState(false);
  const create = async () => {
    const { key } = await api.request('POST /api_keys', {
      body: {
        key_name: name,
        project_id: project.id,
        ...(isReadOnly ? { scope: 'read' } : {}),
      },
    });
    onCreated(key);
  };
  const words = ['api-keys', 'create', '--name', name || 'NAME', '--project', project.name];
  return (
    <Dialog
      title={`New API key for ${project.name}`}
      verb="Create key"
      command={isReadOnly ? [...words, '--read-only'] : words}
      onConfirm={create}
      onClose={onClose}
    >
      <TextField
        label="Name"
        value={name}
        onChange={setName}
        isRequired
        hint="A name that identifies who or what uses the key."
      />
      <label class="check">
        <input type="checkbox" checked={isReadOnly} onChange={() => setIsReadOnly(!isReadOnly)} /> Read-only: the key
        cannot make changes or view passwords
      </label>
    </Dialog>
  );
}
