/**
 * `strata completion bash | zsh | fish`: prints a shell completion script. The script runs `strata complete -- WORDS`,
 * where the last word is the one being typed, and reads one candidate per line.
 */
import { Argument, Command, type Option } from 'commander';
import type { CliContext } from './client/context.ts';
import { currentProject } from './client/current-project.ts';
import { listBranches, listProjects } from './client/entities.ts';
import { selectPlatform } from './client/platform.ts';

const SCRIPTS = {
  bash: `_strata() {
  local name
  COMPREPLY=()
  while IFS= read -r name; do COMPREPLY+=("$(printf %q "$name")"); done \
    < <("\${COMP_WORDS[0]}" complete -- "\${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
}
complete -o default -F _strata strata`,
  zsh: `#compdef strata
_strata() { compadd -- \${(f)"$("\${words[1]}" complete -- "\${(@)words[2,CURRENT]}" 2>/dev/null)"} || _files; }
compdef _strata strata`,
  fish:
    `complete -c strata -f -a '(set -l words (commandline -opc) (commandline -ct); ` +
    `$words[1] complete -- $words[2..] 2>/dev/null)'`,
} as const;

type Shell = keyof typeof SCRIPTS;

export function completionCommand(context: CliContext): Command {
  return new Command('completion')
    .description('print a shell completion script for commands, options and names')
    .addArgument(new Argument('<shell>', 'shell to print the script for').choices(Object.keys(SCRIPTS)))
    .addHelpText('after', "\nExample:\n  $ echo 'source <(strata completion bash)' >> ~/.bashrc")
    .action((shell: Shell) => context.print(SCRIPTS[shell]));
}

/** The hidden `strata complete` command, which the completion scripts call. */
export function completeCommand(context: CliContext, words: readonly string[]): Command {
  return new Command('complete').action(async (_options: unknown, command: Command) => {
    const typed = words.at(-1) ?? '';
    const candidates = await candidatesFor(context, command.parent!, words.slice(0, -1), typed);
    const fitting = candidates.filter((candidate) => candidate.startsWith(typed));
    if (fitting.length > 0) context.print(fitting.join('\n'));
  });
}

async function candidatesFor(
  context: CliContext,
  program: Command,
  before: readonly string[],
  typed: string,
): Promise<readonly string[]> {
  let command = program;
  const operands: string[] = [];
  let option: Option | undefined;
  for (const word of before) {
    const next = command.commands.find((each) => each.name() === word || each.aliases().includes(word));
    if (option !== undefined) option = undefined;
    else if (word.startsWith('-'))
      option = command.options.find((each) => each.required && [each.long, each.short].includes(word));
    else if (next === undefined) operands.push(word);
    else command = next;
  }
  if (option !== undefined) return option.argChoices ?? namesFor(context, option.attributeName());
  if (typed.startsWith('-')) return command.options.flatMap(({ long, hidden }) => (hidden ? [] : (long ?? [])));
  if (command.commands.length > 0)
    return command
      .createHelp()
      .visibleCommands(command)
      .map((each) => each.name());
  const argument = command.registeredArguments[operands.length];
  return argument === undefined ? [] : (argument.argChoices ?? namesFor(context, argument.name()));
}

/**
 * Returns the project or branch names that can complete an option or argument called `kind`. Returns none if no
 * platform is running.
 */
async function namesFor(context: CliContext, kind: string): Promise<readonly string[]> {
  try {
    const { api } = selectPlatform(undefined, context);
    if (kind === 'project') return (await listProjects(api)).map(({ name }) => name);
    if (!['branch', 'other', 'endpoint', 'parent', 'process'].includes(kind)) return [];
    const { project } = await currentProject(context, api, undefined);
    return (await listBranches(api, project)).map(({ name }) => name);
  } catch {
    return [];
  }
}
