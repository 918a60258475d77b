/** `strata branches restrict | unrestrict | exposed`. */
import type { Command } from 'commander';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatTable } from '../../base/format.ts';
import { type Ask, confirm } from '../client/ask.ts';
import { type CliContext, openProject, projectCommand, type ProjectOptions, show } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import { assertStrict, STRICT_MODE } from '../projects/strict-mode.ts';

interface UnrestrictOptions extends ProjectOptions {
  readonly unprotect?: true;
  readonly yes?: true;
}

export function restrictCommand(context: CliContext): Command {
  return projectCommand(
    'restrict',
    'allow only maintainers to read or change a branch, and give its child branches their own passwords',
    'branches restrict main --strict',
  )
    .argument('<branch>', 'name or ID of the branch')
    .option('--strict', STRICT_MODE)
    .action(async (wanted: string, options: ProjectOptions & { readonly strict?: true }) => {
      const { api, project } = await openProject(context, options);
      const found = await findBranch(api, project, wanted);
      if (options.strict) {
        const body = { project: { strict_restriction: true } };
        assertStrict((await api.request('PATCH /projects/:project', { project: project.id, body })).project);
      }
      const { branch, restriction } = await api.request('PATCH /projects/:project/branches/:branch', {
        ...branchParams(found),
        body: { branch: { restricted: true } },
      });
      // Check that the restriction took effect, because a platform before 0.5.0 silently ignores the field
      // `restricted`.
      if (branch.restricted !== true) {
        throw new CliError('the platform does not support restricted branches: upgrade it to 0.5.0 or later');
      }
      show(context, options, { ...branch, restriction }, () =>
        [
          `branch ${branch.name} (${branch.id}) is restricted`,
          ...(options.strict ? [`project ${project.name} is in strict mode`] : []),
          ...(restriction?.warnings ?? []),
        ].join('\n'),
      );
    });
}

export function unrestrictCommand(context: CliContext, ask: () => Ask): Command {
  return projectCommand('unrestrict', 'remove the restriction of a branch', 'branches unrestrict main')
    .argument('<branch>', 'name or ID of the branch')
    .option('--unprotect', 'also remove its protection, so that it can be deleted')
    .option('--yes', 'do not ask for confirmation')
    .action(async (wanted: string, { unprotect, yes, ...options }: UnrestrictOptions) => {
      const { api, project } = await openProject(context, options);
      const found = await findBranch(api, project, wanted);
      if (found.restricted && !yes) {
        const question = `Open branch ${found.name}? Every developer can then read its rows and its history.`;
        await confirm(question, [found.name], ask(), 'changed');
      }
      const { branch } = await api.request('PATCH /projects/:project/branches/:branch', {
        ...branchParams(found),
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
