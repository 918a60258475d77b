/** Tests the README's first command, and installation from git. */
import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { newMachine, run } from './new-machine.ts';

describe('Strata installs from git with only Node, npm, git and a C compiler', slow(), async () => {
  const { folder: directory, clone, env, use } = await newMachine();

  test('npm ci prints no warnings in a clone, and the platform then starts', async () => {
    const { stderr } = await run('npm', ['ci'], { cwd: clone, env });
    assert.doesNotMatch(stderr, /warn/i);
    await use(clone, ['npm', 'start', '--'], ['bin/strata']);
  });

  test('npm installs Strata from a git URL', async () => {
    const git = async (...args: string[]): Promise<unknown> => run('git', args, { cwd: clone, env });
    await git('init', '--quiet');
    await git('add', '--all');
    await git('-c', 'user.name=nobody', '-c', 'user.email=nobody@localhost', 'commit', '--quiet', '--message', 'All');
    const project = join(directory, 'project-from-git');
    mkdirSync(project);
    await run('npm', ['install', `git+file://${clone}`], { cwd: project, env });
    await use(project, ['npx', '--no', '--', 'strata', 'start'], ['npx', '--no', '--', 'strata']);
  });
});
