/**
 * Lets every command whose first argument is a branch take it as `--branch` too. The option's value becomes that
 * argument before commander parses the command line, so commander still reports missing and excess arguments.
 */
import type { Command } from 'commander';
import { CliError } from '../../base/cli-error.ts';
import { quoteForShell } from '../../base/format.ts';

const FLAG = '--branch';
const DESCRIPTION = 'name or ID of the branch; an alternative to the first argument';
/** The names of second arguments that are branches too. */
const SECOND_BRANCHES = ['source', 'base', 'other'];

export function addBranchOption(command: Command): void {
  if (startsWithBranch(command) && !command.options.some(({ long }) => long === FLAG)) withBranchOption(command);
}

/**
 * `branches rename review --branch dev` becomes `branches rename dev review`. The command line must begin with the
 * names of the commands, as `moveOptions` returns it.
 */
export function moveBranch(command: Command, words: readonly string[]): readonly string[] {
  const child = command.commands.find((each) => each.name() === words[0]);
  if (child !== undefined) return [child.name(), ...moveBranch(child, words.slice(1))];
  if (!startsWithBranch(command)) return words;
  const branches: string[] = [];
  const others: string[] = [];
  const operands: string[] = [];
  for (let index = 0; index < words.length; index++) {
    const word = words[index]!;
    const hasValue = command.options.some((each) => each.required && [each.long, each.short].includes(word));
    const value = hasValue ? words[++index] : undefined;
    if (!word.startsWith('-')) operands.push(word);
    if (word.startsWith(`${FLAG}=`)) branches.push(word.slice(FLAG.length + 1));
    else if (value === undefined) others.push(word);
    else if (word === FLAG) branches.push(value);
    else others.push(word, value);
  }
  if (branches.length > 1) throw twoBranches(`${FLAG} ${branches[0]}`, branches[1]!);
  // As an argument, such a value would be read as an option.
  if (branches[0]?.startsWith('-')) {
    throw new CliError(`${FLAG} ${branches[0]} is not a branch: if a name begins with "-", use the branch's ID`, 2);
  }
  if (branches.length === 1 && operands.length === 1) assertUnambiguous(command, branches[0]!, operands[0]!);
  return [...branches, ...others];
}

/** `branches restore dev --branch main` could replace either branch. `^self` and `^parent` can only be a source. */
function assertUnambiguous(command: Command, branch: string, operand: string): void {
  const role = command.registeredArguments[1]?.name() ?? '';
  if (!SECOND_BRANCHES.includes(role) || operand.startsWith('^')) return;
  const spelling = (first: string, second: string) =>
    `"${pathOf(command)} ${quoteForShell(first)} ${quoteForShell(second)}" (the ${role} branch is ${second})`;
  const advice = `use ${spelling(operand, branch)} or ${spelling(branch, operand)}`;
  throw new CliError(`${operand} with ${FLAG} ${branch} is ambiguous: ${advice}`, 2);
}

/**
 * A command calls this and reads the option if its first argument can also be something else, such as a directory. So
 * does a default subcommand, because `moveBranch` does not reach it without its name.
 */
export function withBranchOption(command: Command): Command {
  return command.option(`${FLAG} <branch>`, DESCRIPTION);
}

export function assertOneTarget(argument: string | undefined, branch: string | undefined): void {
  if (argument !== undefined && branch !== undefined) throw twoBranches(argument, branch);
}

function twoBranches(first: string, second: string): CliError {
  return new CliError(`both ${first} and ${FLAG} ${second} specified: use only one`, 2);
}

/** An optional endpoint can be named by its branch. `endpoints delete` requires the endpoint's ID. */
function startsWithBranch({ registeredArguments: [first] }: Command): boolean {
  return first?.name() === 'branch' || (first?.name() === 'endpoint' && !first.required);
}

function pathOf(command: Command): string {
  return command.parent === null ? command.name() : `${pathOf(command.parent)} ${command.name()}`;
}
