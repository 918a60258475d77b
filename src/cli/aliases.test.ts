import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Command } from 'commander';
import { inertProgram } from '../../tools/cli-reference.ts';
import { FORMER_NAMES, fullName, REPLACED_COMMANDS } from './aliases.ts';
import { moveBranch } from './client/branch-option.ts';
import { moveOptions } from './option-order.ts';

/** Pairs of a command line from an earlier release and its current equivalent. */
const EQUIVALENTS = [
  ['branches pick dev --table t', 'branches cherry-pick dev --table t'],
  ['branches pick pick --table pick --settle a=ours', 'branches cherry-pick pick --table pick --resolve a=ours'],
  ['branches create dev --ids-apart', 'branches create dev --disjoint-sequences'],
  ['branches merge dev --settle a=ours --resolve b=1', 'branches merge dev --resolve a=ours --resolve b=1'],
  ['--settle=a=ours branch merge dev', 'branches merge dev --resolve a=ours'],
  ['branches schema-diff dev --at 0/1', 'branches schema-diff dev --from 0/1'],
  ['endpoints get dev', 'endpoints show dev'],
  ['endpoints set dev work_mem=1MB', 'endpoints update dev work_mem=1MB'],
  ['quotas set --max-cu 2', 'quotas update --max-cu 2'],
  ['doctor --mend', 'doctor --fix'],
  ['projects create --history 1d', 'projects create --retention 1d'],
  ['--history 36h projects update shop', 'projects update shop --retention 36h'],
  ['storage --collect', 'storage --gc'],
] as const;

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

test('every former command and option name is parsed like the current one', async () => {
  const covered = new Set<object>();
  for (const [former, current] of EQUIVALENTS) {
    const parsed = await parse(former);
    assert.deepEqual(parsed, await parse(current), former);
    for (const each of FORMER_NAMES) {
      if (parsed.command.startsWith(each.command) && former.split(/[ =]/).includes(each.former)) covered.add(each);
    }
  }
  assert.deepEqual(covered, new Set(FORMER_NAMES));
});

test('help shows the current names and hides the former ones', async () => {
  const commands = descendants(await inertProgram());
  for (const { command, former, current } of FORMER_NAMES) {
    const found = commands.find((each) => fullName(each) === command)!;
    const help = [found, ...found.commands].map((each) => each.helpInformation()).join('\n');
    // A former name such as `set` can also be a word of a description.
    const terms = help.match(/^Usage: .*|^ {2}\S+( \S+)*/gm)!;
    const words = (former.startsWith('-') ? help : terms.join(' ')).split(/[\s|]+/);
    assert(words.includes(current) && !words.includes(former), help);
  }
});

test('a replaced command is hidden, and still takes its arguments', async () => {
  const help = (await inertProgram()).helpInformation();
  for (const [former, current] of Object.entries(REPLACED_COMMANDS)) {
    assert(!help.includes(former), former);
    assert.deepEqual((await parse(`${former} x`)).operands, ['x']);
    assert.equal((await parse(`${current} x`)).command, `strata ${current}`);
  }
  assert.deepEqual((await parse('unfollow x --yes')).options, (await parse('follow stop x --yes')).options);
});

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
    ['endpoints get --branch dev', 'endpoints show dev'],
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
