/** Short forms of the commands' names. */
import type { Command } from 'commander';

/** Short aliases, keyed by command name. They apply at any level of the command tree. */
export const SHORT_NAMES: Readonly<Record<string, string>> = {
  branches: 'branch',
  snapshots: 'snapshot',
  projects: 'project',
  endpoints: 'endpoint',
  databases: 'database',
  roles: 'role',
  'api-keys': 'keys',
  psql: 'sql',
  list: 'ls',
  delete: 'rm',
};

/** Adds the short names of the direct subcommands of `command`. */
export function addAliases(command: Command): void {
  for (const child of command.commands) {
    const shortName = SHORT_NAMES[child.name()];
    if (shortName !== undefined) child.alias(shortName);
  }
}

/** Returns a command's name preceded by those of its parent commands, for example `strata branches create`. */
export function fullName(command: Command): string {
  return command.parent === null ? command.name() : `${fullName(command.parent)} ${command.name()}`;
}
