/** `strata branches restrict | unrestrict | exposed`. */
import type { Command } from 'commander';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { formatTable } from '../../base/format.ts';
import { ignoredYesOption, withRisks } from '../client/consent.ts';
import { type CliContext, openProject, projectCommand, type ProjectOptions, show } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';

interface RestrictOptions extends ProjectOptions {
  readonly strict?: true;
  readonly keepOpen?: true;
  readonly keepPasswords?: true;
}

export function restrictCommand(context: CliContext): Command {
  const description = 'allow only maintainers to read or change a branch, and the branches that hold its rows';
  return withRisks(projectCommand('restrict', description, 'branches restrict main'), 'accept_new_passwords')
    .argument('<branch>', 'name or ID of the branch')
    .option('--keep-open', 'do not restrict the branches that already hold its rows')
    .option('--keep-passwords', 'do not replace its passwords, although a developer or key can know them')
    .option('--strict', 'also enable strict mode, if an admin has disabled it')
    .action(async (wanted: string, options: RestrictOptions) => {
      const { api, project } = await openProject(context, options);
      const found = await findBranch(api, project, wanted);
      if (options.strict) {
        const body = { project: { strict_restriction: true } };
        await api.request('PATCH /projects/:project', { project: project.id, body });
      }
      const { branch, restriction } = await api.request('PATCH /projects/:project/branches/:branch', {
        ...branchParams(found),
        body: { branch: { restricted: true }, keep_open: options.keepOpen, keep_passwords: options.keepPasswords },
      });
      show(context, options, { ...branch, restriction }, () =>
        [
          `branch ${branch.name} (${branch.id}) is restricted`,
          ...(options.strict ? [`project ${project.name} is in strict mode`] : []),
          ...(restriction?.warnings ?? []),
        ].join('\n'),
      );
    });
}

export function unrestrictCommand(context: CliContext): Command {
  const command = projectCommand('unrestrict', 'remove the restriction of a branch', 'branches unrestrict main');
  return withRisks(command, 'accept_open_rows')
    .argument('<branch>', 'name or ID of the branch')
    .option('--unprotect', 'also remove its protection, so that it can be deleted')
    .addOption(ignoredYesOption())
    .action(async (wanted: string, { unprotect, ...options }: ProjectOptions & { readonly unprotect?: true }) => {
      const { api, project } = await openProject(context, options);
      const { branch } = await api.request('PATCH /projects/:project/branches/:branch', {
        ...branchParams(await findBranch(api, project, wanted)),
        body: { branch: { restricted: false, ...(unprotect && { protected: false }) } },
      });
      const rest = branch.protected ? ', but is still protected' : '';
      show(context, options, branch, () => `branch ${branch.name} (${branch.id}) is not restricted${rest}`);
    });
}

export function exposedCommand(context: CliContext): Command {
  const description = 'list the open branches and snapshots that hold rows of restricted branches';
  return projectCommand('exposed', description, 'branches exposed').action(async (options: ProjectOptions) => {
    const { api, project } = await openProject(context, options);
    const { exposed } = await api.request('GET /projects/:project/exposure', { project: project.id });
    const rows = exposed.map(({ name, id, kind, owner_name: owner = '-', sources }) => {
      return [name, id, kind.replace('_', ' '), owner, sources.map((each) => each.name).join(', ')];
    });
    show(context, options, exposed, () =>
      rows.length === 0
        ? 'no open branch or snapshot holds restricted rows'
        : formatTable(['NAME', 'ID', 'KIND', 'OWNER', 'ROWS OF'], rows),
    );
  });
}
