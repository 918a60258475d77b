/** `strata use`: sets the default project for commands in this directory and its subdirectories. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Command } from 'commander';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { CURRENT_PROJECT_FILE, currentProject } from '../client/current-project.ts';
import { findProject, label } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';

export function useCommand(context: CliContext): Command {
  return platformCommand('use', 'set or show the current project for this directory and its subdirectories', 'use shop')
    .argument('[project]', 'name or ID of the project; omit it to show the current project')
    .action(async (wanted: string | undefined, options: CommonOptions) => {
      const { api } = openPlatform(context, options);
      if (wanted === undefined) {
        const { project, source } = await currentProject(context, api, undefined);
        const why = source === undefined ? 'the only project' : `from ${source}`;
        const how = 'change it with "strata use PROJECT"';
        show(context, options, { project, source }, () => `the current project is ${label(project)}, ${why}; ${how}`);
        return;
      }
      const project = await findProject(api, wanted);
      const { directory = process.cwd() } = context;
      const source = join(directory, CURRENT_PROJECT_FILE);
      try {
        writeFileSync(source, `${JSON.stringify({ id: project.id, name: project.name })}\n`);
      } catch (error) {
        const why = (error as NodeJS.ErrnoException).code ?? String(error);
        throw new CliError(`could not write ${source} (${why}): use --project, or set STRATA_PROJECT`, 1, {
          cause: error,
        });
      }
      const where = `in ${directory} and its subdirectories`;
      const variable = context.environment['STRATA_PROJECT'];
      const unless =
        variable === undefined || variable === ''
          ? ''
          : `, but STRATA_PROJECT (${variable}) takes precedence while it is set`;
      show(context, options, { project, source }, () => `the current project is ${label(project)} ${where}${unless}`);
    });
}
