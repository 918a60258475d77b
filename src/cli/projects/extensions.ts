/** `strata extensions`. */
import { Command } from 'commander';
import type { ExtensionList } from '../../api/v2/projects.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { formatTable } from '../../base/format.ts';
import { helpText } from '../client/help.ts';
import { downloadCommand, installCommand, type LoadInstaller } from './extension-packages.ts';

export function extensionsCommand(context: CliContext, loadInstaller: LoadInstaller | undefined): Command {
  const command = new Command('extensions')
    .description('list and install extensions')
    .addCommand(listCommand(context, loadInstaller), { isDefault: true })
    .addHelpText('after', helpText('extensions install vector'));
  if (loadInstaller === undefined) return command;
  return command.addCommand(installCommand(context, loadInstaller)).addCommand(downloadCommand(context, loadInstaller));
}

function listCommand(context: CliContext, loadInstaller: LoadInstaller | undefined): Command {
  return projectCommand(
    'list',
    'list the available extensions and whether project owners may create them',
    'extensions list',
  ).action(async (options: ProjectOptions) => {
    const { api, project } = await openProject(context, options);
    const { extensions } = await api.get<ExtensionList>(`/projects/${project.id}/available_extensions`);
    const installable = ((await loadInstaller?.())?.extensionBuilds() ?? []).filter(
      ({ name, pgVersion }) => pgVersion === project.pg_version && !extensions.some((each) => each.name === name),
    );
    show(context, options, extensions, () =>
      formatTable(
        ['NAME', 'VERSION', 'ALLOWED', 'DESCRIPTION OR RESTRICTION'],
        [
          ...extensions.map(({ name, version, description, refusal }) => [
            name,
            version,
            refusal === undefined ? 'yes' : 'no',
            refusal ?? description,
          ]),
          ...installable.map(({ name, version }) => [
            name,
            version,
            'no',
            `Not installed. Run: strata extensions install ${name}`,
          ]),
        ],
      ),
    );
  });
}
