/** The Members page: the members of a project and, for an admin, the other users of the platform. */
import { useState } from 'preact/hooks';
import { installCommand, loginCommand } from '../../api/access/client-setup.ts';
import type { Project } from '../../api/v2/projects.ts';
import type { User } from '../../api/v2/team/users.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { formatAgo, formatMoment } from '../format.ts';
import { Command, CopyButton, ShellCommand } from '../parts/command.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { SeenPasswords } from '../parts/seen-passwords.tsx';
import { type MemberAction, MemberDialog, type Outcome } from './member-dialogs.tsx';

export function MembersPage({ project }: { readonly project: Project }) {
  const isAdmin = useAccess().can('platform.manage');
  const { data, error } = useApi('GET /projects/:project/members', { project: project.id });
  const everyone = useApi('GET /users', isAdmin ? {} : undefined).data?.users ?? [];
  const [action, setAction] = useState<MemberAction>();
  const [outcome, setOutcome] = useState<Outcome>();
  if (error !== null) return <Failure error={error} />;
  if (data === undefined) return <Loading />;
  const others = everyone.filter((user) => user.projects[project.id] === undefined);
  const table = (users: readonly User[]) => <UserTable {...{ users, project, isAdmin }} onAction={setAction} />;
  return (
    <div class="page">
      <div class="toolbar">
        <h1>Members of {project.name}</h1>
        <button type="button" onClick={() => setAction({ kind: 'role' })}>
          Add existing user
        </button>
        <button type="button" class="primary" onClick={() => setAction({ kind: 'invite' })}>
          Invite
        </button>
      </div>
      <Command words={['users', 'list', '--project', project.name]} />
      {outcome !== undefined && <OutcomeNotice outcome={outcome} />}
      {data.users.length === 0 ? <Empty>No members yet. Admins can use every project.</Empty> : table(data.users)}
      {others.length > 0 && (
        <section aria-label="Other users">
          <h2>Other users</h2>
          {table(others)}
        </section>
      )}
      {action !== undefined && (
        <MemberDialog {...{ action, project, isAdmin }} onDone={setOutcome} onClose={() => setAction(undefined)} />
      )}
    </div>
  );
}

interface UserTableProps {
  readonly users: readonly User[];
  readonly project: Project;
  readonly isAdmin: boolean;
  readonly onAction: (action: MemberAction) => void;
}

function UserTable({ users, project, isAdmin, onAction }: UserTableProps) {
  const button = (kind: 'role' | 'link' | 'remove', user: User, text: string) => (
    <button type="button" class={kind === 'remove' ? 'small danger' : 'small'} onClick={() => onAction({ kind, user })}>
      {text}
      <span class="unseen"> {user.name}</span>
    </button>
  );
  return (
    <div class="scroll">
      <table>
        <thead>
          <tr>
            <th>Name</th>
            <th>Role</th>
            <th>Last active</th>
            <th>Actions</th>
          </tr>
        </thead>
        <tbody>
          {users.map((user) => (
            <tr key={user.id}>
              <td>
                {user.name} {user.uses_sso && <span class="tag">single sign-on</span>}{' '}
                {user.is_suspended && <span class="tag">suspended</span>}{' '}
                {user.invitation_expires_at !== undefined && <span class="tag">invited</span>}
              </td>
              <td>{user.is_admin ? 'admin' : (user.projects[project.id] ?? '–')}</td>
              <td>{user.last_active_at === undefined ? '–' : formatAgo(Date.parse(user.last_active_at))}</td>
              <td>
                {(isAdmin || !user.is_admin) && button('role', user, 'Change role')}{' '}
                {(isAdmin || !(user.is_admin || user.uses_sso)) && button('link', user, 'New link')}{' '}
                {button('remove', user, 'Remove')}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function OutcomeNotice({ outcome }: { readonly outcome: Outcome }) {
  const { name } = outcome.user;
  if ('invitation' in outcome) {
    const { url = `${location.origin}${outcome.invitation.path}`, expires_at: expiresAt } = outcome.invitation;
    return (
      <div role="status">
        <p>
          Send this link to {name}. It is shown only now, and works once, until {formatMoment(Date.parse(expiresAt))}.
        </p>
        <div class="command">
          <code tabIndex={0}>{url}</code>
          <CopyButton text={url} label="Copy link" />
        </div>
        <p>For the CLI, send these two commands instead. They need Node 26 or later.</p>
        <ShellCommand text={installCommand(new URL(url).origin, outcome.invitation.root_certificate)} />
        <ShellCommand text={loginCommand(url)} />
      </div>
    );
  }
  const { role } = outcome;
  return (
    <SeenPasswords holder={name} withdrawal={outcome}>
      {role === undefined ? `Removed ${name}.` : `The role of ${name} is now ${role}.`}
    </SeenPasswords>
  );
}
