import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Command } from 'commander';
import { inertProgram } from '../../../tools/cli-reference.ts';
import { fullName } from '../aliases.ts';
import { moveBranch } from './branch-option.ts';
import { moveOptions } from '../option-order.ts';

function descendants(command: Command): Command[] {
  return command.commands.flatMap((child) => [child, ...descendants(child)]);
}

/** Parses a command line and returns the arguments that the command's action would receive. */
async function parse(commandLine: string): Promise<{ command: string; operands: string[]; options: object }> {
  const program = await inertProgram();
  const reached: Command[] = [];
  for (const each of descendants(program)) each.action(() => void reached.push(each));
  await program.parseAsync([...moveBranch(program, moveOptions(program, commandLine.split(' ')))], { from: 'user' });
  const [command] = reached;
  return { command: fullName(command!), operands: command!.args, options: command!.opts() };
}

test('every command whose first argument can be a branch accepts --branch', async () => {
  const lacking = descendants(await inertProgram()).filter(
    ({ registeredArguments: [first], options }) =>
      /\bbranch\b/.test(first?.description ?? '') && !options.some(({ long }) => long === '--branch'),
  );
  // Its argument is the name of a branch that does not exist yet.
  assert.deepEqual(lacking.map(fullName), ['strata branches create']);
});

test('--branch is parsed like the first argument, wherever it stands', async () => {
  for (const [option, argument] of [
    ['psql --branch dev', 'psql dev'],
    ['--branch dev shards ls', 'shards list dev'],
    ['masks suggest --branch=dev', 'masks suggest dev'],
    ['branches rename review --branch dev', 'branches rename dev review'],
    ['branches diff --rows --branch dev', 'branches diff dev --rows'],
    ['branches restore ^parent --at 1h --branch dev', 'branches restore dev ^parent --at 1h'],
    ['endpoints show --branch dev', 'endpoints show dev'],
    ['merge-requests create --title --branch --branch dev', 'merge-requests create dev --title --branch'],
  ] as const) {
    assert.deepEqual(await parse(option), await parse(argument), option);
  }
});

test('--branch is rejected beside another branch', async () => {
  await assert.rejects(parse('branches restore dev --branch main'), {
    message:
      'dev with --branch main is ambiguous: use "strata branches restore dev main" (the source branch is main) ' +
      'or "strata branches restore main dev" (the source branch is dev)',
  });
  const program = await inertProgram();
  for (const command of descendants(program)) {
    const move = (...words: string[]) => moveBranch(program, [...fullName(command).split(' ').slice(1), ...words]);
    const [first, second] = command.registeredArguments;
    if (first?.name() !== 'branch' || !/(ID of .*|: a )branch/.test(second?.description ?? '')) continue;
    assert.throws(() => move('a', '--branch', 'b'), /is ambiguous/, fullName(command));
  }
});
