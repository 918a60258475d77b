import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';
import { stagedByGit } from '../../../test/clients/git.ts';
import { noGit } from '../../../test/clients/programs.ts';
import { addIgnoreRules, ignoreOwnEntries, ruleForName } from './git-ignore.ts';

const OWN = { marker: 'secrets.json', patterns: ['secrets.json', 'state.db*'] };
const root = mkdtempSync(join(tmpdir(), 'strata-git-'));
after(() => rmSync(root, { recursive: true }));

/**
 * Returns the files that git stages after Strata has started twice in a directory that had `files`. A name that ends in
 * a slash is a directory.
 */
function stagedAfterStarts(files: Readonly<Record<string, string>>): string[] {
  const directory = mkdtempSync(join(root, 'data-'));
  for (const [name, text] of Object.entries(files)) {
    if (name.endsWith('/')) mkdirSync(join(directory, name));
    else writeFileSync(join(directory, name), text);
  }
  const rules = [1, 2].map(() => {
    assert.equal(ignoreOwnEntries(directory, OWN), undefined);
    for (const name of ['secrets.json', 'state.db-wal']) writeFileSync(join(directory, name), 'secret');
    return readFileSync(join(directory, '.gitignore'), 'utf8');
  });
  assert.equal(rules[1], rules[0]);
  return stagedByGit(directory);
}

describe("the generated .gitignore keeps Strata's files out of git, but not the user's", { skip: noGit }, () => {
  test('git stages nothing from a new or an existing data directory', () => {
    assert.deepEqual(stagedAfterStarts({}), []);
    assert.deepEqual(stagedAfterStarts({ 'secrets.json': '', other: '' }), []);
    assert.deepEqual(stagedAfterStarts({ 'secrets.json': '', '.gitignore': '' }), []);
  });

  test("git still stages the user's own files if they are in Strata's data directory", () => {
    assert.deepEqual(stagedAfterStarts({ 'app.js': '' }), ['app.js']);
    assert.deepEqual(stagedAfterStarts({ '.git/': '', 'secrets.json': '', 'app.js': '' }), ['app.js']);
    const withRules = { '.gitignore': 'build', build: '', 'app.js': '' };
    assert.deepEqual(stagedAfterStarts(withRules), ['.gitignore', 'app.js']);
  });

  test('the generated ignore rule for a single file matches only its exact name', () => {
    const directory = mkdtempSync(join(root, 'file-'));
    for (const name of ['[a]* ', 'ab']) writeFileSync(join(directory, name), '');
    addIgnoreRules(directory, [ruleForName('[a]* ')]);
    assert.deepEqual(stagedByGit(directory), ['.gitignore', 'ab']);
  });
});

test('a failure to write .gitignore is returned, not thrown', () => {
  const directory = mkdtempSync(join(root, 'blocked-'));
  mkdirSync(join(directory, '.gitignore'));
  assert.match(String(ignoreOwnEntries(directory, OWN)), /EISDIR/);
});
