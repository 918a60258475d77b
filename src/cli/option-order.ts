/**
 * Lets options appear before a subcommand as well as after it. Commander accepts a subcommand's options only after its
 * name, so they are moved there.
 */
import type { Command, Option } from 'commander';

/** `strata --project shop branch list` becomes `strata branches list --project shop`. */
export function moveOptions(program: Command, commandLine: readonly string[]): readonly string[] {
  const names: string[] = [];
  const options: string[] = [];
  let command = program;
  let index = 0;
  while (command.commands.length > 0 && index < commandLine.length) {
    const word = commandLine[index]!;
    if (word.startsWith('-')) {
      const option = findOption(command, word.replace(/^(--[^=]+)=.*|^(-\w).+/s, '$1$2'));
      if (option === undefined) break;
      const hasValueApart = option.required && (word === option.long || word === option.short);
      options.push(...commandLine.slice(index, (index += hasValueApart ? 2 : 1)));
      continue;
    }
    const next = command.commands.find((each) => each.name() === word || each.aliases().includes(word));
    if (next === undefined) break;
    names.push(next.name());
    command = next;
    index++;
  }
  return [...names, ...(command === program ? [] : options), ...commandLine.slice(index)];
}

/** Finds the option with this flag in any descendant of `command`. */
function findOption(command: Command, flag: string): Option | undefined {
  for (const child of command.commands) {
    const found =
      child.options.find((option) => option.long === flag || option.short === flag) ?? findOption(child, flag);
    if (found !== undefined) return found;
  }
  return undefined;
}
