/** Dialogs that create, rename and delete a database, and change its owner. */
import type { ComponentType } from 'preact';
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { Database } from '../../api/v2/databases.ts';
import type { Role } from '../../api/v2/roles.ts';
import { formatBytes } from '../../base/format.ts';
import { api } from '../api.ts';
import { Dialog } from '../parts/dialog.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import type { DatabaseUsage } from './database-usage.ts';

interface ActionProps {
  readonly branch: Branch;
  readonly roles: readonly Role[];
  readonly defaultOwner: string;
  /** The database to act on, or undefined when creating one. */
  readonly database: Database | undefined;
  readonly use: DatabaseUsage | undefined;
  readonly onClose: () => void;
}

export const DATABASE_ACTIONS = {
  create: CreateDatabase,
  rename: RenameDatabase,
  changeOwner: ChangeOwner,
  delete: DeleteDatabase,
} as const satisfies Record<string, ComponentType<ActionProps>>;

export type DatabaseAction = keyof typeof DATABASE_ACTIONS;

function CreateDatabase({ branch, roles, defaultOwner, onClose }: ActionProps) {
  const [name, setName] = useState('');
  const [owner, setOwner] = useState(defaultOwner);
  return (
    <Dialog
      title={`New database in ${branch.name}`}
      verb="Create database"
      command={['databases', 'create', name || 'NAME', '--owner', owner, '--branch', branch.name]}
      onConfirm={() =>
        api.request('POST /projects/:project/branches/:branch/databases', {
          ...branchParams(branch),
          body: { database: { name, owner_name: owner } },
        })
      }
      onClose={onClose}
    >
      <TextField label="Name" value={name} onChange={setName} isRequired />
      <OwnerChoice {...{ roles, owner }} onChange={setOwner} />
    </Dialog>
  );
}

function RenameDatabase({ branch, database, onClose }: ActionProps) {
  const before = database!.name;
  const [name, setName] = useState(before);
  return (
    <Dialog
      title={`Rename ${before}`}
      verb="Rename"
      command={['databases', 'rename', before, name, '--branch', branch.name]}
      onConfirm={() =>
        api.request('PATCH /projects/:project/branches/:branch/databases/:database', {
          ...branchParams(branch),
          database: before,
          body: { database: { name } },
        })
      }
      onClose={onClose}
    >
      <TextField
        label="Name"
        value={name}
        onChange={setName}
        isRequired
        hint="Connection strings that use the old name stop working."
      />
    </Dialog>
  );
}

function ChangeOwner({ branch, roles, database, onClose }: ActionProps) {
  const { name, owner_name: before } = database!;
  const [owner, setOwner] = useState(before);
  return (
    <Dialog
      title={`Change owner of ${name}`}
      verb="Change owner"
      command={['databases', 'change-owner', name, owner, '--branch', branch.name]}
      onConfirm={() =>
        api.request('PATCH /projects/:project/branches/:branch/databases/:database', {
          ...branchParams(branch),
          database: name,
          body: { database: { owner_name: owner } },
        })
      }
      onClose={onClose}
    >
      <p>Tables in the database keep their current owners.</p>
      <OwnerChoice {...{ roles, owner }} onChange={setOwner} />
    </Dialog>
  );
}

function DeleteDatabase({ branch, database, use, onClose }: ActionProps) {
  const { name } = database!;
  const size = use?.sizeBytes === undefined ? '' : ` (${formatBytes(use.sizeBytes)})`;
  return (
    <Dialog
      title={`Delete ${name}`}
      verb="Delete database"
      isDangerous
      command={['databases', 'delete', name, '--branch', branch.name]}
      onConfirm={() =>
        api.request('DELETE /projects/:project/branches/:branch/databases/:database', {
          ...branchParams(branch),
          database: name,
        })
      }
      onClose={onClose}
    >
      <p>
        All data in this database is deleted{size}. Other branches are not affected, and you can restore
        {` ${branch.name} to an earlier point in time.`}
      </p>
      {use !== undefined && use.sessions > 0 && (
        <p>
          {use.sessions === 1 ? 'One client is' : `${use.sessions} clients are`} connected. Close all connections before
          you delete the database.
        </p>
      )}
    </Dialog>
  );
}

interface OwnerChoiceProps {
  readonly roles: readonly Role[];
  readonly owner: string;
  readonly onChange: (name: string) => void;
}

function OwnerChoice({ roles, owner, onChange }: OwnerChoiceProps) {
  return (
    <Choice label="Owner" value={owner} options={roles.map(({ name }) => [name, name] as const)} onChange={onChange} />
  );
}
