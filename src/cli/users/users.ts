/** `strata users`: manages users and their roles, and rotates the passwords that they have seen. */
import { Argument, Command, Option } from 'commander';
import { installCommand, loginCommand } from '../../api/access/client-setup.ts';
import { PROJECT_ROLES, type ProjectRole } from '../../api/access/policy.ts';
import type { Invitation, User } from '../../api/v2/team/users.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatAgo, formatCount, formatTable } from '../../base/format.ts';
import { isLocalUrl } from '../../base/net/addresses.ts';
import { type Ask, confirm, terminalAsk } from '../client/ask.ts';
import { ignoredYesOption } from '../client/consent.ts';
import {
  type CliContext,
  type CommonOptions,
  openPlatform,
  openProject,
  platformCommand,
  projectCommand,
  type ProjectOptions,
  show,
} from '../client/context.ts';
import { findProject } from '../client/entities.ts';
import type { PlatformClient } from '../client/platform.ts';
import {
  describePasswords,
  describeWithdrawal,
  projectNames,
  rotatePasswords,
  type RotationOptions,
  withPasswordChoice,
} from '../projects/seen-passwords.ts';

const ROLES = [...PROJECT_ROLES, 'admin'] as const;
const NAME = 'name or ID of the user';

type Role = ProjectRole | 'admin';
type ConfirmedOptions = ProjectOptions & RotationOptions;
type SeenOptions = ConfirmedOptions & { readonly withdrawn?: true };

export function usersCommand(context: CliContext, ask: () => Ask = terminalAsk): Command {
  return new Command('users')
    .description('invite and remove users, and set their roles')
    .addCommand(listCommand(context), { isDefault: true })
    .addCommand(inviteCommand(context))
    .addCommand(linkCommand(context))
    .addCommand(setRoleCommand(context))
    .addCommand(removeCommand(context, ask))
    .addCommand(passwordsCommand(context))
    .addCommand(rotateCommand(context, ask))
    .addHelpText('after', '\nExample:\n  $ strata users invite ada --role developer');
}

function listCommand(context: CliContext): Command {
  return platformCommand('list', 'list the users and their roles (default subcommand)', 'users list')
    .option('--project <project>', 'list only the members of this project (default for an admin: all users)')
    .action(async (options: ProjectOptions) => {
      const { api } = openPlatform(context, options);
      const project = await projectUnlessAdmin(context, options);
      const { users } = await (project === undefined
        ? api.request('GET /users')
        : api.request('GET /projects/:project/members', { project: project.id }));
      const names = await projectNames(api);
      const rows = users.map((user) => [
        user.name,
        rolesOf(user, names),
        user.uses_sso ? `single sign-on${user.is_suspended ? ' (suspended)' : ''}` : 'invitation',
        formatAgo(user.last_active_at, context.now()),
        user.invitation_expires_at ?? '-',
      ]);
      show(context, options, users, () =>
        rows.length === 0
          ? 'there are no users: invite one with "strata users invite NAME"'
          : formatTable(['NAME', 'ROLES', 'SIGN-IN', 'LAST ACTIVE', 'UNUSED LINK EXPIRES'], rows),
      );
    });
}

function inviteCommand(context: CliContext): Command {
  const description = 'create a user with a role in a project, and print their single-use invitation link';
  return projectCommand('invite', description, 'users invite ada@example.com --role maintainer')
    .argument('<name>', 'name of the new user, such as an e-mail address')
    .addOption(
      new Option('--role <role>', 'role in the project, or admin of the platform').choices(ROLES).default('developer'),
    )
    .action(async (name: string, options: ProjectOptions & { readonly role: Role }) => {
      const { api } = openPlatform(context, options);
      const { role } = options;
      assertAdminOfAll(role, options);
      const invited = await (role === 'admin'
        ? api.request('POST /users', { body: { name, is_admin: true } })
        : api.request('POST /projects/:project/members', {
            project: (await openProject(context, options)).project.id,
            body: { name, role },
          }));
      showInvitation(context, options, api, invited);
    });
}

function linkCommand(context: CliContext): Command {
  const description = 'print a new invitation link for an existing user, which replaces their unused one';
  return platformCommand('link', description, 'users link ada')
    .argument('<name>', NAME)
    .action(async (user: string, options: CommonOptions) => {
      const { api } = openPlatform(context, options);
      showInvitation(context, options, api, await api.request('POST /users/:user/invitation', { user }));
    });
}

function setRoleCommand(context: CliContext): Command {
  const description = 'give an existing user a role in a project, or make them an admin';
  return withPasswordChoice(projectCommand('set-role', description, 'users set-role ada maintainer'))
    .argument('<name>', NAME)
    .addArgument(new Argument('<role>', 'the new role; a role in a project replaces the admin role').choices(ROLES))
    .addOption(ignoredYesOption())
    .action(async (name: string, role: Role, options: ConfirmedOptions) => {
      const { api } = openPlatform(context, options);
      assertAdminOfAll(role, options);
      const setAdmin = (isAdmin: boolean) =>
        api.request('PATCH /users/:user', { user: name, body: { is_admin: isAdmin } });
      let changed = await (role === 'admin'
        ? setAdmin(true)
        : api.request('PUT /projects/:project/members/:user', {
            project: (await openProject(context, options)).project.id,
            user: name,
            body: { role },
          }));
      const names = await projectNames(api);
      if (role !== 'admin' && changed.user.is_admin && (await isAdmin(api))) changed = await setAdmin(false);
      const { user, ...withdrawal } = changed;
      const lines = describeWithdrawal({ holder: user.name, names }, withdrawal, rotation(user.name, undefined, true));
      const roles = `the roles of ${user.name} are: ${rolesOf(user, names)}`;
      show(context, options, { ...user, ...withdrawal }, () => [roles, ...lines].join('\n'));
    });
}

function removeCommand(context: CliContext, ask: () => Ask): Command {
  const description = 'remove a user, revoke their sessions and keys, and replace the passwords that they know';
  return withPasswordChoice(platformCommand('remove', description, 'users remove ada'))
    .argument('<name>', NAME)
    .option('--project <project>', 'remove the user only from this project (default for an admin: from the platform)')
    .option('--yes', 'do not ask for confirmation')
    .action(async (name: string, options: ConfirmedOptions) => {
      const { api } = openPlatform(context, options);
      const project = await projectUnlessAdmin(context, options);
      const from = project === undefined ? 'the platform' : `project ${project.name}`;
      if (!options.yes) await confirm(`Remove user ${name} from ${from}?`, [name], ask(), 'removed');
      const names = await projectNames(api);
      const removed = await (project === undefined
        ? api.request('DELETE /users/:user', { user: name })
        : api.request('DELETE /projects/:project/members/:user', { project: project.id, user: name }));
      const { user } = removed;
      const done = `removed ${user.name} from ${from}, and revoked ${formatCount(removed.revoked_keys, 'key')}`;
      const lines = describeWithdrawal({ holder: user.name, names }, removed, rotation(user.name, project?.id));
      show(context, options, removed, () => [done, ...lines].join('\n'));
      if (project !== undefined && user.is_admin) context.printError(`note: ${user.name} is still an admin`);
    });
}

function passwordsCommand(context: CliContext): Command {
  const description = 'list the Postgres roles whose current password a user or a removed user has seen';
  return withUserAndProject(platformCommand('passwords', description, 'users passwords ada')).action(
    async (name: string, options: SeenOptions) => {
      const seen = await seenBy(context, name, options);
      show(context, options, seen.passwords, () =>
        describePasswords(seen, rotation(name, seen.projectId, options.withdrawn)),
      );
    },
  );
}

function rotateCommand(context: CliContext, ask: () => Ask): Command {
  const description = 'reset every password that a user has seen; applications then need new connection strings';
  return withUserAndProject(platformCommand('rotate-passwords', description, 'users rotate-passwords ada'))
    .option('--yes', 'do not ask for confirmation')
    .action(async (user: string, options: SeenOptions) => {
      const { api, query, ...seen } = await seenBy(context, user, options);
      const rotate = () => api.request('POST /users/:user/passwords/rotate', { user, query });
      await rotatePasswords(context, options, seen, ask, rotate);
    });
}

function withUserAndProject(command: Command): Command {
  return command
    .argument('<name>', 'name of the user')
    .option('--project <project>', 'name or ID of one project (default: all projects that you maintain)')
    .option('--withdrawn', 'omit the passwords that the user may still get, such as those of their own branches');
}

async function seenBy(context: CliContext, user: string, options: SeenOptions) {
  const { api } = openPlatform(context, options);
  const projectId = options.project === undefined ? undefined : (await findProject(api, options.project)).id;
  const query = { project_id: projectId, withdrawn: options.withdrawn };
  const { passwords } = await api.request('GET /users/:user/passwords', { user, query });
  return { api, query, holder: user, passwords, projectId, names: await projectNames(api) };
}

/**
 * Returns the project that the command selects. Returns undefined if the caller is an admin and has not passed
 * `--project`.
 */
async function projectUnlessAdmin(context: CliContext, options: ProjectOptions) {
  if (options.project === undefined && (await isAdmin(openPlatform(context, options).api))) return undefined;
  return (await openProject(context, options)).project;
}

async function isAdmin(api: PlatformClient): Promise<boolean> {
  return (await api.request('GET /users/me/access')).principal.is_admin;
}

function assertAdminOfAll(role: Role, { project }: ProjectOptions): void {
  if (role !== 'admin' || project === undefined) return;
  throw new CliError(`an admin has all projects, not only ${project}: omit --project, or use the role maintainer`, 2);
}

function rolesOf(user: User, names: ReadonlyMap<string, string>): string {
  const source = (id: string): string => {
    const grantor = user.conditional_roles?.[id];
    return grantor === undefined ? '' : ` (through ${grantor === 'group' ? 'a group' : grantor})`;
  };
  const roles = Object.entries(user.projects).map(([id, role]) => `${role} of ${names.get(id) ?? id}${source(id)}`);
  return [user.is_admin ? `admin${source('admin')}` : [], roles].flat().join(', ') || 'none';
}

function showInvitation(
  context: CliContext,
  options: CommonOptions,
  api: PlatformClient,
  { user, invitation }: { readonly user: User; readonly invitation: Invitation },
): void {
  const url = new URL(invitation.url ?? invitation.path, api.origin);
  const commands = {
    install_command: installCommand(url.origin, invitation.root_certificate),
    login_command: loginCommand(url.href),
  };
  show(context, options, { user, invitation: { ...invitation, url: url.href, ...commands } }, () => url.href);
  if (options.output === 'json') return;
  context.printError(
    `send this link to ${user.name}, who can open it in a browser; it works once, until ${invitation.expires_at}\n` +
      'for the CLI, send these two commands instead, which need Node 26 or later on Linux, macOS or Windows:\n\n' +
      `${commands.install_command}\n\n${commands.login_command}\n`,
  );
  if (isLocalUrl(url)) {
    context.printError('note: for links that work on other machines, start the platform with --host and --public-url');
  }
}

function rotation(name: string, projectId: string | undefined, isWithdrawn = false): string {
  const options = `${projectId === undefined ? '' : ` --project ${projectId}`}${isWithdrawn ? ' --withdrawn' : ''}`;
  return `strata users rotate-passwords ${name}${options}`;
}
