/** The databases and roles of a branch. */
import { useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { allows, branchParams } from '../../api/v2/client-helpers.ts';
import type { Database } from '../../api/v2/databases.ts';
import type { Project } from '../../api/v2/projects.ts';
import type { Role } from '../../api/v2/roles.ts';
import { formatBytes } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { useBranchDatabase } from '../parts/branch-database.tsx';
import { Command, CopyButton } from '../parts/command.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { DATABASE_ACTIONS, type DatabaseAction } from './database-actions.tsx';
import { readUsage } from './database-usage.ts';
import { ROLE_ACTIONS, type RoleAction } from './role-actions.tsx';

/** The `postgres` database, which every cluster has and Strata requires. */
const CLUSTER_DATABASE = 'postgres';

interface DatabasesPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
}

export function DatabasesPage({ project, branchId }: DatabasesPageProps) {
  const target = useBranchDatabase(project, branchId, { needs: 'branch.read' });
  const { branch, databases } = target;
  const listed = useApi('GET /projects/:project/branches/:branch/roles', branch && branchParams(branch));
  const roles = listed.data?.roles;
  const error = target.error ?? listed.error;
  return (
    <div class="page">
      <h1>Databases and roles</h1>
      {error !== null && <Failure error={error} />}
      {(branch === undefined || roles === undefined) && error === null && <Loading />}
      {branch !== undefined && roles !== undefined && (
        <div key={branch.id}>
          <Databases {...{ branch, databases, roles }} uri={target.uri} shardedDatabase={target.shardedDatabase} />
          <Roles {...{ project, branch, databases, roles }} />
        </div>
      )}
    </div>
  );
}

interface PartProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly databases: readonly Database[];
  readonly roles: readonly Role[];
}

interface DatabasesProps extends Omit<PartProps, 'project'> {
  readonly uri: string | undefined;
  readonly shardedDatabase: string | undefined;
}

function Databases({ branch, databases, roles, uri, shardedDatabase }: DatabasesProps) {
  const [chosen, setChosen] = useState<{ readonly action: DatabaseAction; readonly database?: Database }>();
  const mayManage = useAccess().canOnBranch('branch.manage', branch) && allows(branch, 'change_catalog');
  const names = databases.map(({ name }) => name);
  const { data: uses } = useQuery({
    queryKey: ['database use', branch.id, names],
    queryFn: ({ signal }) => readUsage(uri!, signal),
    enabled: uri !== undefined && allows(branch, 'connect'),
    staleTime: 0,
  });
  const Action = chosen === undefined ? undefined : DATABASE_ACTIONS[chosen.action];
  return (
    <section aria-label="Databases">
      <div class="toolbar">
        <h2>Databases</h2>
        {mayManage && (
          <button type="button" onClick={() => setChosen({ action: 'create' })}>
            New database
          </button>
        )}
      </div>
      <Command words={['databases', 'list', '--branch', branch.name]} />
      <ul class="cards">
        {databases.map((database) => {
          const { name, owner_name: owner } = database;
          const use = uses?.get(name);
          return (
            <li key={name}>
              <span>
                {name} {name === CLUSTER_DATABASE && <span class="tag">system</span>}
                {name === shardedDatabase && <span class="tag">sharded</span>}{' '}
                <span class="quiet">
                  owned by {owner}
                  {use?.sizeBytes !== undefined && (
                    <>
                      , {formatBytes(use.sizeBytes)}
                      {name === shardedDatabase && ' on the home shard'}
                    </>
                  )}
                </span>
              </span>
              {name !== CLUSTER_DATABASE && mayManage && (
                <span class="buttons">
                  <button type="button" class="small" onClick={() => setChosen({ action: 'rename', database })}>
                    Rename…<span class="unseen"> database {name}</span>
                  </button>
                  <button type="button" class="small" onClick={() => setChosen({ action: 'changeOwner', database })}>
                    Change owner…<span class="unseen"> of {name}</span>
                  </button>
                  <button type="button" class="small danger" onClick={() => setChosen({ action: 'delete', database })}>
                    Delete…<span class="unseen"> database {name}</span>
                  </button>
                </span>
              )}
            </li>
          );
        })}
      </ul>
      {Action !== undefined && (
        <Action
          {...{ branch, roles, database: chosen?.database }}
          use={uses?.get(chosen?.database?.name ?? '')}
          defaultOwner={databases[0]?.login_role ?? roles[0]?.name ?? ''}
          onClose={() => setChosen(undefined)}
        />
      )}
    </section>
  );
}

function Roles({ project, branch, databases, roles }: PartProps) {
  const [chosen, setChosen] = useState<{ readonly action: RoleAction; readonly role?: Role }>();
  const [given, setGiven] = useState<{ readonly name: string; readonly password: string }>();
  const mayManage = useAccess().canOnBranch('branch.manage', branch);
  const Action = chosen === undefined ? undefined : ROLE_ACTIONS[chosen.action];
  return (
    <section aria-label="Roles">
      <div class="toolbar">
        <h2>Roles</h2>
        {mayManage && allows(branch, 'change_catalog') && (
          <button type="button" onClick={() => setChosen({ action: 'create' })}>
            New role
          </button>
        )}
      </div>
      <Command words={['roles', 'list', '--branch', branch.name]} />
      {given !== undefined && (
        <p role="status">
          Password for {given.name} (shown only once): <code>{given.password}</code>{' '}
          <CopyButton text={given.password} label="Copy password" />
        </p>
      )}
      {roles.length === 0 && <Empty>No roles yet. Create a role to connect to this branch.</Empty>}
      <ul class="cards">
        {roles.map((role) => {
          const owned = databases.filter(({ owner_name: owner }) => owner === role.name).map(({ name }) => name);
          const logsIn = role.authentication_method !== 'no_login';
          return (
            <li key={role.name}>
              <span>
                {role.name} {!logsIn && <span class="tag">cannot log in</span>}
                {role.protected && <span class="tag">protected</span>}{' '}
                {owned.length > 0 && <span class="quiet">owns {owned.join(', ')}</span>}
              </span>
              <span class="buttons">
                {logsIn && mayManage && (
                  <button type="button" class="small" onClick={() => setChosen({ action: 'resetPassword', role })}>
                    Reset password…<span class="unseen"> for {role.name}</span>
                  </button>
                )}
                {!role.protected && mayManage && allows(branch, 'change_catalog') && (
                  <button type="button" class="small danger" onClick={() => setChosen({ action: 'delete', role })}>
                    Delete…<span class="unseen"> role {role.name}</span>
                  </button>
                )}
              </span>
            </li>
          );
        })}
      </ul>
      {Action !== undefined && (
        <Action
          {...{ project, branch, databases, role: chosen?.role }}
          onPassword={(name, password) => setGiven({ name, password })}
          onClose={() => setChosen(undefined)}
        />
      )}
    </section>
  );
}
