/** Lets create commands take the new object's name as an argument or with `--name`. */
import type { Command } from 'commander';
import { CliError } from '../../base/cli-error.ts';

/**
 * Lets a create command take the new object's name either as an argument or with `--name`. Call this after adding the
 * command's other arguments. The command's action receives the name as `options.name`. If `isNeeded` is true, a missing
 * name is an error.
 */
export function withNewName(command: Command, description: string, isNeeded = false): Command {
  return command
    .argument('[name]', description)
    .option('--name <name>', `${description}; an alternative to the name argument`)
    .hook('preAction', (_, given) => {
      const name = given.args[given.registeredArguments.length - 1];
      const { name: other } = given.opts<{ name?: string }>();
      if (name === undefined) {
        if (!isNeeded || other !== undefined) return;
        throw new CliError(`a name is required: strata ${given.parent!.name()} ${given.name()} NAME`, 2);
      }
      if (other !== undefined) throw new CliError(`two names specified (${name} and --name ${other}): use only one`, 2);
      given.setOptionValue('name', name);
    });
}
