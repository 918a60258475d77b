import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Command } from 'commander';
import { inertProgram } from '../../tools/cli-reference.ts';
import { FORMER_NAMES, fullName } from './aliases.ts';
import { moveOptions } from './option-order.ts';

/** Pairs of a command line from an earlier release and its current equivalent. */
const EQUIVALENTS = [
  ['branches pick dev --table t', 'branches cherry-pick dev --table t'],
  ['branches pick pick --table pick --settle a=ours', 'branches cherry-pick pick --table pick --resolve a=ours'],
  ['branches create dev --ids-apart', 'branches create dev --disjoint-sequences'],
  ['branches merge dev --settle a=ours --resolve b=1', 'branches merge dev --resolve a=ours --resolve b=1'],
  ['--settle=a=ours branch merge dev', 'branches merge dev --resolve a=ours'],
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
  await program.parseAsync([...moveOptions(program, commandLine.split(' '))], { from: 'user' });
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
    const words = help.split(/[\s|]+/);
    assert(words.includes(current) && !words.includes(former), help);
  }
});
