/** Lists a branch's read-write endpoint and its read replicas. Each wakes and suspends independently. */
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { Project } from '../../api/v2/projects.ts';
import { formatBytes } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';
import { formatAgo } from '../format.ts';
import { Dialog } from '../parts/dialog.tsx';
import { TextField } from '../parts/field.tsx';
import { Failure } from '../parts/notice.tsx';
import { shardNameOf } from '../parts/sharding.ts';

interface BranchEndpointsProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly endpoints: readonly Endpoint[];
  readonly isSharded: boolean;
}

export function BranchEndpoints({ project, branch, endpoints, isSharded }: BranchEndpointsProps) {
  const [chosen, setChosen] = useState<{ readonly action: 'settings' | 'delete'; readonly endpoint: Endpoint }>();
  const [isAdding, setIsAdding] = useState(false);
  const [error, setError] = useState<unknown>();
  const mayManage = useAccess().canOnBranch('branch.manage', branch) && allows(branch, 'connect');
  const addsReplica =
    !allows(branch, 'add_primary') || endpoints.some(({ type, shard }) => type === 'read_write' && shard === undefined);
  const tell = ({ id }: Endpoint, what: 'start' | 'suspend' | 'restart') => {
    setError(undefined);
    api
      .request(`POST /projects/:project/endpoints/:endpoint/${what}`, { project: project.id, endpoint: id })
      .catch(setError);
  };
  return (
    <section aria-label="Endpoints">
      <h3>Endpoints</h3>
      {error !== undefined && <Failure error={error} />}
      {endpoints.length === 0 && (
        <p class="quiet">{mayManage ? 'Add an endpoint to connect to this branch.' : 'This branch has no endpoint.'}</p>
      )}
      <ul class="endpoints">
        {endpoints.map((endpoint) => (
          <li key={endpoint.id}>
            <b>
              {endpoint.type === 'read_write' ? 'Primary' : 'Read replica'}
              {isSharded && ` of shard ${shardNameOf(endpoint)}`}
            </b>{' '}
            <span class="quiet">{textOf(endpoint)}</span>
            {mayManage && (
              <span class="buttons">
                {endpoint.current_state === 'idle' ? (
                  <button type="button" class="small" onClick={() => tell(endpoint, 'start')}>
                    Start<span class="unseen"> {endpoint.id}</span>
                  </button>
                ) : (
                  <>
                    <button type="button" class="small" onClick={() => tell(endpoint, 'suspend')}>
                      Suspend<span class="unseen"> {endpoint.id}</span>
                    </button>
                    <button type="button" class="small" onClick={() => tell(endpoint, 'restart')}>
                      Restart<span class="unseen"> {endpoint.id}</span>
                    </button>
                  </>
                )}
                <button type="button" class="small" onClick={() => setChosen({ action: 'settings', endpoint })}>
                  Settings…<span class="unseen"> for {endpoint.id}</span>
                </button>
                {endpoint.type === 'read_only' && endpoint.shard === undefined && (
                  <button type="button" class="small danger" onClick={() => setChosen({ action: 'delete', endpoint })}>
                    Delete…<span class="unseen"> {endpoint.id}</span>
                  </button>
                )}
              </span>
            )}
          </li>
        ))}
      </ul>
      {mayManage && (
        <button type="button" class="small" onClick={() => setIsAdding(true)}>
          {addsReplica ? 'Add read replica…' : 'Add endpoint…'}
        </button>
      )}
      {isAdding && (
        <Dialog
          title={`Add ${addsReplica ? 'read replica' : 'endpoint'} to ${branch.name}`}
          verb={addsReplica ? 'Add read replica' : 'Add endpoint'}
          command={['endpoints', 'create', branch.name, ...(addsReplica ? ['--read-only'] : [])]}
          onConfirm={() => {
            const type = addsReplica ? 'read_only' : 'read_write';
            return api.request('POST /projects/:project/endpoints', {
              project: project.id,
              body: { endpoint: { branch_id: branch.id, type } },
            });
          }}
          onClose={() => setIsAdding(false)}
        >
          <p>
            {addsReplica
              ? 'A read replica is a separate Postgres instance for read-only queries. It shares the storage of ' +
                'the branch, so no data is copied. Commits become visible after a short delay.'
              : 'An endpoint runs Postgres for the branch, so that applications can connect to it.'}
          </p>
        </Dialog>
      )}
      {chosen?.action === 'settings' && (
        <EndpointSettings
          endpoint={endpoints.find(({ id }) => id === chosen.endpoint.id) ?? chosen.endpoint}
          onClose={() => setChosen(undefined)}
        />
      )}
      {chosen?.action === 'delete' && (
        <Dialog
          title={`Delete endpoint ${chosen.endpoint.id}`}
          verb="Delete endpoint"
          isDangerous
          command={['endpoints', 'delete', chosen.endpoint.id]}
          onConfirm={() =>
            api.request('DELETE /projects/:project/endpoints/:endpoint', {
              project: project.id,
              endpoint: chosen.endpoint.id,
            })
          }
          onClose={() => setChosen(undefined)}
        >
          <p>Open connections are closed, and the connection string stops working. The branch is not deleted.</p>
        </Dialog>
      )}
    </section>
  );
}

function textOf({ current_state: state, last_active: active, ...endpoint }: Endpoint): string {
  const { suspend_timeout_seconds: seconds, replication_lag_bytes: lagBytes } = endpoint;
  const asleep = active === undefined ? 'suspended' : `suspended, last active ${formatAgo(Date.parse(active))}`;
  const awake = seconds === -1 ? 'active, scale to zero disabled' : 'active';
  const lag = lagBytes === undefined || lagBytes === 0 ? '' : `, replication lag ${formatBytes(lagBytes)}`;
  const size = endpoint.size_cu === undefined ? '' : `, ${endpoint.size_cu} CU`;
  return `${state === 'idle' ? asleep : state === 'init' ? 'starting' : awake}${size}${lag}`;
}

interface EndpointSettingsProps {
  readonly endpoint: Endpoint;
  readonly onClose: () => void;
}

/** In the API, a suspend timeout of 0 means the platform's default. */
const PLATFORM_DEFAULT = 0;
const NEVER = -1;

function EndpointSettings({ endpoint: latest, onClose }: EndpointSettingsProps) {
  // Compare with the values that the form began with, so that saving does not undo someone else's change.
  const [endpoint] = useState(latest);
  const { id, settings, suspend_timeout_seconds: before } = endpoint;
  const [minutes, setMinutes] = useState(before > 0 ? String(before / 60) : '');
  const [isNever, setIsNever] = useState(before === NEVER);
  const sizeBefore = sizeOf(endpoint);
  const [size, setSize] = useState(sizeBefore);
  const retained = Object.entries(settings.pg_settings ?? {});
  const [text, setText] = useState(retained.map(([name, value]) => `${name} = ${value}`).join('\n'));
  const wanted = readSettings(text);
  const gone = retained.filter(([name]) => !wanted.has(name)).map(([name]) => `${name}=default`);
  const changed = [...wanted].filter(([name, value]) => settings.pg_settings?.[name] !== value);
  const changes = [...changed.map(([name, value]) => `${name}=${value}`), ...gone];
  const sizeChange = size === sizeBefore ? [] : ['--cu', size === '' ? 'none' : size];
  const seconds = isNever ? NEVER : minutes === '' ? PLATFORM_DEFAULT : Math.round(Number(minutes) * 60);
  const timeoutChange =
    seconds === before ? [] : ['--suspend-timeout', seconds === PLATFORM_DEFAULT ? 'default' : String(seconds)];
  const words = [...changes, ...sizeChange, ...timeoutChange];
  const kept = Object.entries(latest.settings.pg_settings ?? {}).filter(([name]) => !gone.includes(`${name}=default`));
  const pgSettings = Object.fromEntries([...kept, ...changed]);
  const save = () =>
    api.request('PATCH /projects/:project/endpoints/:endpoint', {
      project: endpoint.project_id,
      endpoint: id,
      body: {
        endpoint: {
          ...(seconds === before ? {} : { suspend_timeout_seconds: seconds }),
          ...(size === sizeBefore ? {} : readSize(size)),
          ...(changes.length === 0 ? {} : { settings: { ...latest.settings, pg_settings: pgSettings } }),
        },
      },
    });
  return (
    <Dialog
      title={`Settings for ${id}`}
      verb="Save"
      {...(words.length > 0 ? { command: ['endpoints', 'update', id, ...words] } : {})}
      onConfirm={async () => save()}
      onClose={onClose}
    >
      {!isNever && (
        <TextField
          label="Suspend after (minutes without a client)"
          value={minutes}
          onChange={setMinutes}
          placeholder="Platform default"
        />
      )}
      <label class="check">
        <input type="checkbox" checked={isNever} onChange={() => setIsNever(!isNever)} /> Disable scale to zero
      </label>
      <TextField
        label="Compute size (1 CU is 1 CPU and 4 GB of RAM)"
        value={size}
        onChange={setSize}
        placeholder="No limit"
        hint="Enter a fixed size such as 1, or an autoscaling range such as 0.5-2."
      />
      {endpoint.size_refusal !== undefined && (
        <p class="quiet">The compute size is not enforced: {endpoint.size_refusal}</p>
      )}
      <label class="field">
        Postgres settings
        <textarea
          rows={4}
          spellcheck={false}
          placeholder="work_mem = 64MB"
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
        <small>One setting per line. Changing some settings, such as max_connections, restarts the endpoint.</small>
      </label>
    </Dialog>
  );
}

/** Formats the endpoint's size for the input field, as `1` or `0.5-2`. Empty means no limit. */
function sizeOf({ autoscaling_limit_min_cu: least, autoscaling_limit_max_cu: greatest, size_cu: size }: Endpoint) {
  if (size === undefined) return '';
  return least === greatest ? String(least) : `${least}-${greatest}`;
}

/** Parses a size or range. Non-numeric text is passed through for the API to reject. */
function readSize(size: string): object {
  const limitOf = (text: string) => (text === '' ? null : Number.isNaN(Number(text)) ? text : Number(text));
  const [least = '', greatest = least] = size.split('-').map((text) => text.trim());
  return { autoscaling_limit_min_cu: limitOf(least), autoscaling_limit_max_cu: limitOf(greatest) };
}

/** Parses `name = value` lines, as in postgresql.conf. */
function readSettings(text: string): Map<string, string> {
  const lines = text.split('\n').filter((line) => line.trim() !== '');
  return new Map(
    lines.map((line) => {
      const [name = '', ...value] = line.split('=');
      return [name.trim(), value.join('=').trim()];
    }),
  );
}
