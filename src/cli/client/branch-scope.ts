/** Shared options and lookup for commands that act on one branch's databases and roles. */
import type { Command } from 'commander';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams, type BranchParams } from '../../api/v2/client-helpers.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, type ProjectScope } from './context.ts';
import { findBranch } from './entities.ts';
import type { CommandHelp } from './help.ts';

export interface BranchOptions extends ProjectOptions {
  readonly branch?: string | undefined;
}

export interface BranchScope extends ProjectScope {
  readonly branch: Branch;
  readonly params: BranchParams;
}

export function branchCommand(name: string, description: string, help: string | CommandHelp): Command {
  const option = '--branch <branch>';
  return projectCommand(name, description, help).option(
    option,
    'name or ID of the branch (default: the default branch)',
  );
}

export async function openBranch(context: CliContext, options: BranchOptions): Promise<BranchScope> {
  const scope = await openProject(context, options);
  const branch = await findBranch(scope.api, scope.project, options.branch);
  return { ...scope, branch, params: branchParams(branch) };
}
