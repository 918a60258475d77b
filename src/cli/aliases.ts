/** Alternative names of commands and options: short forms, which help shows, and former names, which it hides. */
import { type Command, Option } from 'commander';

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

export interface FormerName {
  /** The command to which the renamed subcommand or option belongs. */
  readonly command: string;
  readonly former: string;
  readonly current: string;
}

/** Command and option names of earlier releases. Scripts use them, so they must keep working. */
export const FORMER_NAMES: readonly FormerName[] = [
  { command: 'strata branches', former: 'pick', current: 'cherry-pick' },
  { command: 'strata branches create', former: '--ids-apart', current: '--disjoint-sequences' },
  { command: 'strata branches merge', former: '--settle', current: '--resolve' },
  { command: 'strata branches cherry-pick', former: '--settle', current: '--resolve' },
  { command: 'strata branches schema-diff', former: '--at', current: '--from' },
  { command: 'strata doctor', former: '--mend', current: '--fix' },
  { command: 'strata endpoints', former: 'get', current: 'show' },
  { command: 'strata endpoints', former: 'set', current: 'update' },
  { command: 'strata projects create', former: '--history', current: '--retention' },
  { command: 'strata projects update', former: '--history', current: '--retention' },
  { command: 'strata quotas', former: 'set', current: 'update' },
  { command: 'strata storage', former: '--collect', current: '--gc' },
];

/** Top-level commands of earlier releases, which help hides, and the subcommands that have replaced them. */
export const REPLACED_COMMANDS: Readonly<Record<string, string>> = {
  'reset-password': 'roles reset-password',
  unfollow: 'follow stop',
};

/** Adds the alternative names of the direct subcommands and the options of `command`. */
export function addAliases(command: Command): void {
  for (const child of command.commands) {
    const shortName = SHORT_NAMES[child.name()];
    if (shortName !== undefined) child.alias(shortName);
  }
  for (const { former, current } of FORMER_NAMES.filter((each) => each.command === fullName(command))) {
    const option = command.options.find(({ long }) => long === current);
    if (option !== undefined) command.addOption(formerOption(option, former));
    else command.commands.find((child) => child.name() === current)!.alias(former);
  }
}

/** Commander prints the first alias of a command after its name, as `name|alias`. */
export function withoutFormerName(term: string, command: Command): string {
  const [alias] = command.aliases();
  return alias === undefined || alias === SHORT_NAMES[command.name()] ? term : term.replace(`|${alias}`, '');
}

/** Returns a command's name preceded by those of its parent commands, for example `strata branches create`. */
export function fullName(command: Command): string {
  return command.parent === null ? command.name() : `${fullName(command.parent)} ${command.name()}`;
}

/**
 * Keeps a renamed command-line option working under its former name, by returning a copy that is hidden from help. Both
 * options store their value in the same field, so a repeatable option can be given under both names in one command.
 */
function formerOption(current: Option, former: string): Option {
  const option = new Option(current.flags.replace(current.long!, former)).hideHelp();
  option.attributeName = () => current.attributeName();
  return current.parseArg === undefined ? option : option.argParser(current.parseArg);
}
