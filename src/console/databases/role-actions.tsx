/** Dialogs that create a role, reset its password and delete it. */
import type { ComponentType } from 'preact';
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { Database } from '../../api/v2/databases.ts';
import type { Project } from '../../api/v2/projects.ts';
import type { Role } from '../../api/v2/roles.ts';
import { api } from '../api.ts';
import { Dialog } from '../parts/dialog.tsx';
import { TextField } from '../parts/field.tsx';
import { waitForOperations } from '../parts/jobs.tsx';

interface ActionProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly databases: readonly Database[];
  /** The role to act on, or undefined when creating one. */
  readonly role: Role | undefined;
  readonly onPassword: (name: string, password: string) => void;
  readonly onClose: () => void;
}

export const ROLE_ACTIONS = {
  create: CreateRole,
  resetPassword: ResetPassword,
  delete: DeleteRole,
} as const satisfies Record<string, ComponentType<ActionProps>>;

export type RoleAction = keyof typeof ROLE_ACTIONS;

function CreateRole({ branch, onPassword, onClose }: ActionProps) {
  const [name, setName] = useState('');
  const [canLogIn, setCanLogIn] = useState(true);
  const create = async () => {
    const { role } = await api.request('POST /projects/:project/branches/:branch/roles', {
      ...branchParams(branch),
      body: {
        role: { name, ...(canLogIn ? {} : { no_login: true }) },
      },
    });
    if (role.password !== undefined) onPassword(role.name, role.password);
  };
  const words = ['roles', 'create', name || 'NAME', ...(canLogIn ? [] : ['--no-login']), '--branch', branch.name];
  return (
    <Dialog
      title={`New role in ${branch.name}`}
      verb="Create role"
      command={words}
      onConfirm={create}
      onClose={onClose}
    >
      <p>The role has owner privileges. To create a role with fewer privileges, run CREATE ROLE in SQL.</p>
      <TextField label="Name" value={name} onChange={setName} isRequired />
      <label class="check">
        <input type="checkbox" checked={canLogIn} onChange={() => setCanLogIn(!canLogIn)} /> Allow login
      </label>
    </Dialog>
  );
}

function ResetPassword({ branch, role, onPassword, onClose }: ActionProps) {
  const { name } = role!;
  const reset = async () => {
    const changed = await api.request('POST /projects/:project/branches/:branch/roles/:role/reset_password', {
      ...branchParams(branch),
      role: name,
    });
    // Wait for the operation before showing the new password, because the password works only afterwards. Show it even
    // if the wait fails, because it cannot be retrieved later.
    await waitForOperations(changed.operations).finally(() => onPassword(name, changed.role.password!));
  };
  return (
    <Dialog
      title={`Reset password for ${name}`}
      verb="Reset password"
      isDangerous
      command={['roles', 'reset-password', name, '--branch', branch.name]}
      onConfirm={reset}
      onClose={onClose}
    >
      <p>
        The old password stops working on {branch.name}. Update every application that connects as {name}. Open
        connections and other branches are not affected.
      </p>
    </Dialog>
  );
}

function DeleteRole({ branch, databases, role, onClose }: ActionProps) {
  const { name } = role!;
  const owned = databases.filter(({ owner_name: owner }) => owner === name).map((database) => database.name);
  return (
    <Dialog
      title={`Delete ${name}`}
      verb="Delete role"
      isDangerous
      command={['roles', 'delete', name, '--branch', branch.name]}
      onConfirm={() =>
        api.request('DELETE /projects/:project/branches/:branch/roles/:role', { ...branchParams(branch), role: name })
      }
      onClose={onClose}
    >
      <p>
        Clients can no longer connect to {branch.name} as {name}. Other branches keep the role.
      </p>
      {owned.length > 0 && <p>This role owns {owned.join(', ')}. Transfer ownership to another role first.</p>}
    </Dialog>
  );
}
