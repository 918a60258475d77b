/** Shows a branch's connection string in the selected format. The password is hidden until the user reveals it. */
import { useState } from 'preact/hooks';
import { personalLoginEnd } from '../../api/access/login-names.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useBranchDatabase } from '../parts/branch-database.tsx';
import { CopyButton } from '../parts/command.tsx';
import { Choice } from '../parts/field.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { CONNECTION_FORMS, type ConnectionForm, hidePassword } from './connection-forms.ts';

interface ConnectPanelProps {
  readonly project: Project;
  readonly branchId: string;
  readonly endpoints: readonly Endpoint[];
}

export function ConnectPanel({ project, branchId, endpoints }: ConnectPanelProps) {
  const [wanted, setWanted] = useState('');
  const endpointId = endpoints.find(({ id }) => id === wanted)?.id;
  const [form, setForm] = useState<ConnectionForm>('Connection string');
  const [isPooled, setIsPooled] = useState(false);
  const [isShown, setIsShown] = useState(false);
  const [databaseName, chooseDatabase] = useState<string>();
  const [roleName, chooseRole] = useState<string>();
  const { databases, database, role, isSharded, uri, error } = useBranchDatabase(project, branchId, {
    databaseName,
    chooseRole: ({ login_role: owner, application_roles: roles = [] }) =>
      [...roles, owner].find((each) => each === roleName) ?? roles[0],
    isPooled,
    endpointId,
  });
  const text = uri === undefined ? undefined : CONNECTION_FORMS[form](uri);
  const loginEnd = uri && personalLoginEnd(uri);
  return (
    <section class="connect" aria-label="Connect">
      <div class="toolbar">
        <Choice
          label="Format"
          value={form}
          options={Object.keys(CONNECTION_FORMS).map((each) => [each, each] as const)}
          onChange={(each) => setForm(each as ConnectionForm)}
        />
        {endpoints.length > 1 && (
          <Choice
            label="Endpoint"
            value={endpointId ?? ''}
            options={[
              ['', 'Primary'],
              ...endpoints
                .filter(({ type }) => type === 'read_only')
                .map(({ id }) => [id, `Read replica (${id})`] as const),
            ]}
            onChange={setWanted}
          />
        )}
        {(databases.length > 1 || databaseName !== undefined) && (
          <Choice
            label="Database"
            value={database?.name ?? ''}
            options={databases.map(({ name }) => [name, name] as const)}
            onChange={chooseDatabase}
          />
        )}
        {database?.application_roles !== undefined && (
          <Choice
            label="Role"
            value={role}
            options={[
              ...database.application_roles.map((each) => [each, each] as const),
              [database.login_role, `${database.login_role} (bypasses row-level security)`],
            ]}
            onChange={chooseRole}
          />
        )}
        <label class="check">
          <input
            type="checkbox"
            checked={isPooled || isSharded}
            disabled={isSharded}
            onChange={() => setIsPooled(!isPooled)}
          />{' '}
          Connection pooling
        </label>
      </div>
      {isSharded && <p class="quiet">Only pooled connections reach a sharded database.</p>}
      {loginEnd && (
        <p class="quiet">
          This login stops working {loginEnd}. For an application, run <code>strata connection-string --shared</code>.
        </p>
      )}
      {error !== null && <Failure error={error} />}
      {text === undefined || uri === undefined ? (
        error === null && <Loading />
      ) : (
        <>
          <pre tabIndex={0}>{isShown ? text : hidePassword(uri, text)}</pre>
          <div class="buttons">
            <button type="button" class="small" onClick={() => setIsShown(!isShown)}>
              {isShown ? 'Hide password' : 'Show password'}
            </button>
            <CopyButton text={text} label="Copy with password" />
          </div>
        </>
      )}
    </section>
  );
}
