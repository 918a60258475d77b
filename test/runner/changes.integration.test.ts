import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { noGit } from '../clients/programs.ts';
import { changedPaths, runsTheSame } from './changes.ts';
import { recordAfter } from './plan.ts';
import { readTestedCommit, saveTestedCommit } from './tested-commit.ts';

describe('changedPaths lists the files that differ from a commit', { skip: noGit }, () => {
  let directory: string;
  let repository: string;
  let base: string;
  const git = (...args: string[]) =>
    execFileSync('git', ['-c', 'user.name=test', '-c', 'user.email=test@localhost', ...args], {
      cwd: repository,
      encoding: 'utf8',
      env: { PATH: process.env['PATH'] },
    }).trim();
  const write = (name: string, text = name) => writeFileSync(join(repository, name), text);
  const commit = () => {
    git('add', '--all');
    git('commit', '--quiet', '--message', 'Change');
    return git('rev-parse', 'HEAD');
  };

  before(() => {
    directory = mkdtempSync(join(tmpdir(), 'strata-changes-'));
    repository = join(directory, 'repository');
    mkdirSync(repository);
    git('init', '--quiet', '--initial-branch', 'main');
    for (const name of ['same', 'moved', 'deleted', 'edited', 'staged']) write(name);
    write('.gitignore', 'ignored\n');
    base = commit();
    renameSync(join(repository, 'moved'), join(repository, 'größe "2"'));
    rmSync(join(repository, 'deleted'));
    commit();
  });
  after(() => rmSync(directory, { recursive: true, force: true }));

  test('changed paths include both names of a moved file, deletions and uncommitted work', () => {
    assert.deepEqual(changedPaths('HEAD', repository), []);
    for (const name of ['edited', 'staged', 'untracked', 'ignored']) write(name, 'new');
    git('add', 'staged');
    const expected = ['deleted', 'edited', 'größe "2"', 'moved', 'staged', 'untracked'];
    assert.deepEqual(changedPaths(base, repository), expected);
  });

  test('a TypeScript file counts as unchanged if only its comments, types or layout differ', () => {
    const source = "import { a } from './a.ts';\n// One.\nexport const b: number = a + '// text'.length;\n";
    write('code.ts', source);
    const first = commit();
    const isSameAfter = (from: string, to: string) => {
      write('code.ts', source.replace(from, to));
      return runsTheSame(first, 'code.ts', repository);
    };
    assert(isSameAfter('// One.', '/** Two. */\n\n') && isSameAfter(': number', ''));
    assert(
      !isSameAfter('// text', '// other') && !isSameAfter('+', '-') && !isSameAfter('// One.', "import './c.ts';"),
    );
    assert(!runsTheSame(base, 'code.ts', repository), 'a new file');
  });

  test('the tested commit is stored with the test files that have not passed at it', () => {
    const path = join(directory, 'tested-commit');
    for (const pendingFiles of [[], ['test/a.test.ts', 'src/b.integration.test.ts']]) {
      const record = { commit: base, pendingFiles, skippedJobs: ['c.test.ts on Postgres 15'], tiers: ['vm: passed'] };
      saveTestedCommit(record, path);
      assert.deepEqual(readTestedCommit(path), record);
    }
  });

  test('a tested commit that was edited by hand is rejected', () => {
    const path = join(directory, 'tested-commit');
    saveTestedCommit({ commit: base, pendingFiles: ['a.test.ts'], skippedJobs: [], tiers: [] }, path);
    const text = readFileSync(path, 'utf8');
    for (const edited of ['', base, text.replace(base, 'HEAD'), text.replace('a.test.ts\n', ''), `${text}b.test.ts`]) {
      writeFileSync(path, edited);
      assert.throws(() => readTestedCommit(path), /was not written by the test runner/);
    }
  });

  test('the record distinguishes passed, skipped and pending files', () => {
    const file = 'test/end-to-end/cluster/standby.test.ts';
    const before = { commit: base, pendingFiles: [], skippedJobs: [file], tiers: [] };
    const states = (['passed', 'skipped', 'failed', undefined] as const).map((outcome) => {
      const { pendingFiles, skippedJobs } = recordAfter(before, base, new Map(outcome && [[file, outcome]]));
      return pendingFiles.includes(file) ? 'pending' : skippedJobs.includes(file) ? 'skipped' : 'passed';
    });
    assert.deepEqual(states, ['passed', 'skipped', 'pending', 'pending']);
  });

  test('changedPaths returns undefined if the commit or the repository is missing', () => {
    git('clone', '--quiet', '--depth', '1', `file://${repository}`, '../shallow');
    assert.equal(changedPaths(base, join(directory, 'shallow')), undefined);
    assert.equal(changedPaths(base, directory), undefined);
    for (const text of ['', 'same', '--cached', '<<<<<<< HEAD'])
      assert.equal(changedPaths(text, repository), undefined);
  });
});
