/** `strata branches protect | unprotect`. */
import type { Command } from 'commander';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { type CliContext, openProject, projectCommand, type ProjectOptions, show } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';

const DESCRIPTIONS = {
  protect: 'prevent the deletion of a branch and its project, and treat the branch as production',
  unprotect: 'remove the protection of a branch',
} as const;

export function protectionCommand(context: CliContext, verb: keyof typeof DESCRIPTIONS): Command {
  return projectCommand(verb, DESCRIPTIONS[verb], `branches ${verb} main`)
    .argument('<branch>', 'name or ID of the branch')
    .action(async (wanted: string, options: ProjectOptions) => {
      const { api, project } = await openProject(context, options);
      const { branch } = await api.request('PATCH /projects/:project/branches/:branch', {
        ...branchParams(await findBranch(api, project, wanted)),
        body: { branch: { protected: verb === 'protect' } },
      });
      const state = branch.protected
        ? 'protected'
        : `not protected${branch.restricted ? ', but is still restricted' : ''}`;
      show(context, options, branch, () => `branch ${branch.name} (${branch.id}) is ${state}`);
    });
}
