/** Tests the git hook of `strata dev`. A slow machine may finish a switch in the background, so the tests wait. */
import assert from 'node:assert/strict';
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { parse } from 'yaml';
import { noGit } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { type Developer, logIn } from '../../harness/developer.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const HOOK = '.git/hooks/post-checkout';

describe('the git hook of strata dev', { skip: noGit }, () => {
  let platform: TestPlatform;
  const pointsTo = (person: Developer, branch: string, file = '.env'): Promise<void> =>
    waitUntil(async () => {
      const { stdout } = await platform.cli(['connection-string', branch]).catch(() => ({ stdout: '' }));
      return existsSync(join(person.directory, file)) && person.url(file) === stdout.trim();
    }, `${file} points to ${branch}`);

  before(async () => void (platform = await TestPlatform.start()));
  after(() => platform?.destroy());

  test('it switches at a checkout and in a new worktree, beside a hook that exists', async () => {
    using ada = await logIn(platform, 'ada');
    const own = '#!/usr/bin/env bash\nset -eu\necho "$3" >> ../calls\nexit 0\n';
    ada.write(HOOK, own, 0o755);
    ada.write('app/strata.json', '{}');
    await ada.commit();
    for (let count = 0; count < 2; count++) await ada.run('sh', '-c', 'cd app && "$0" dev --install-hook', executable);
    assert.equal(ada.read(HOOK).split('# strata dev').length, 2);
    await ada.git('checkout', '-b', 'feature');
    await pointsTo(ada, 'dev/ada/feature', 'app/.env');
    await ada.git('worktree', 'add', '../second tree', '-b', 'second');
    await pointsTo(ada, 'dev/ada/second', '../second tree/app/.env');
    await ada.git('-C', '../second tree', 'switch', 'main');
    await pointsTo(ada, 'dev/ada/main', '../second tree/app/.env');
    await pointsTo(ada, 'dev/ada/feature', 'app/.env');
    assert.equal((await ada.git('checkout', '--quiet', '--', '.gitignore')).stderr, '');
    assert.equal(ada.read('../calls'), '1\n1\n1\n0\n');
    await ada.strata('dev', '--remove-hook');
    assert.equal(ada.read(HOOK), own);
  });

  test('a rebase and a bisection keep the database of their git branch', async () => {
    using bob = await logIn(platform, 'bob');
    await bob.git('branch', 'feature');
    for (let count = 0; count < 3; count++) await bob.commit();
    await bob.git('checkout', 'feature');
    bob.write('file', 'text');
    await bob.commit();
    await bob.strata('dev', '--install-hook');
    await bob.git('rebase', '--apply', 'main~1');
    await bob.git('rebase', '--merge', 'main');
    await bob.git('bisect', 'start', 'feature', 'main~3');
    assert.match((await bob.strata('dev')).stdout, /dev\/bob\/feature/);
    await bob.git('bisect', 'reset');
    await pointsTo(bob, 'dev/bob/feature');
    assert.doesNotMatch((await platform.cli(['branches', 'list'])).stdout, /detached/);
    await bob.strata('dev', '--remove-hook');
    assert(!existsSync(join(bob.directory, HOOK)));
  });

  test('tracked hooks and other programs are not edited, and the printed line works there', async () => {
    using eva = await logIn(platform, 'eva');
    eva.write(HOOK, '#!/usr/bin/env python3\n', 0o755);
    await assert.rejects(eva.strata('dev', '--install-hook'), /not a shell script/);
    assert.equal(eva.read(HOOK), '#!/usr/bin/env python3\n');
    eva.write('hooks/post-checkout', '#!/bin/sh -e\n', 0o755);
    await eva.commit();
    await eva.git('config', 'core.hooksPath', 'hooks');
    const { stdout, stderr } = await eva.strata('dev');
    assert.match(stdout + stderr, /keep this database[^]*a checkout may not switch the database: .* git tracks it/);
    eva.write('hooks/post-checkout', `#!/bin/sh -e\n${stderr.trimEnd().split('\n').at(-1)}\n`);
    await eva.git('checkout', '-b', 'feature');
    await pointsTo(eva, 'dev/eva/feature');
    await eva.commit();
    const warning = /post-checkout does not switch the database/;
    assert.match((await eva.git('checkout', 'main')).stderr, warning);
    assert.match((await eva.git('checkout', '-b', 'old')).stderr, warning);
    assert.doesNotMatch((await eva.git('checkout', 'feature')).stderr, warning);
    assert.equal((await eva.git('ls-files', 'hooks')).stdout, 'hooks/post-checkout\n');
    await eva.strata('dev', '--remove-hook');
    assert.equal((await eva.git('checkout', '--quiet', 'main')).stderr, '');
  });

  test("it survives husky's installation, and runs in a worktree in which husky is not installed", slow(), async () => {
    using ina = await logIn(platform, 'ina');
    /** Has the effect of husky 9. */
    const installHusky = async (): Promise<void> => {
      const lines = ['f="${0%/_/*}/${0##*/}"', '[ -f "$f" ] || exit 0', 'i="$XDG_CONFIG_HOME/husky/init.sh"'];
      ina.write('.husky/_/h', [...lines, '[ ! -f "$i" ] || . "$i"', 'sh -e "$f" "$@"'].join('\n'));
      ina.write('.husky/_/post-checkout', '#!/usr/bin/env sh\n. "${0%/*}/h"', 0o755);
      ina.write('.husky/_/.gitignore', '*');
      await ina.git('config', 'core.hooksPath', '.husky/_');
    };
    ina.write('.husky/pre-commit', 'true\n');
    await ina.commit();
    await ina.strata('dev', '--install-hook');
    await installHusky();
    await ina.git('worktree', 'add', '../second', '-b', 'second');
    await pointsTo(ina, 'dev/ina/second', '../second/.env');
    await ina.git('-C', '../second', 'checkout', '-b', 'third');
    await pointsTo(ina, 'dev/ina/third', '../second/.env');
    for (const tree of ['.', '../second']) assert.equal((await ina.git('-C', tree, 'status', '-s')).stdout, '');

    ina.write('.husky/post-checkout', 'true\n');
    await ina.git('add', '--force', '.husky/post-checkout');
    await ina.strata('dev');
    await installHusky();
    await ina.git('checkout', '-b', 'next');
    await pointsTo(ina, 'dev/ina/next');
    assert.equal(ina.read('.husky/post-checkout'), 'true\n');
  });

  test(
    "it survives lefthook's installation, and a hook that copies the env file to a new worktree",
    slow(),
    async () => {
      using lea = await logIn(platform, 'lea');
      lea.write('lefthook.yml', 'post-checkout:\n  commands:\n    copy:\n      run: cp ../*/.env .\n');
      await lea.commit();
      const own = '# mine\ncolors: false\n';
      lea.write('lefthook-local.yml', own);
      lea.write('.env', 'OTHER=1\n');
      await lea.strata('dev', '--install-hook');
      // This is the start of the hook that lefthook 2 generates.
      const { rc } = parse(lea.read('lefthook-local.yml')) as { rc: string };
      lea.write(
        HOOK,
        `#!/bin/sh\n[ -f ${rc} ] && . ${rc}\ncall_lefthook() { cp "../my shop/.env" .; }\ncall_lefthook\n`,
      );
      await lea.git('worktree', 'add', '../second', '-b', 'second');
      await pointsTo(lea, 'dev/lea/second', '../second/.env');

      lea.write('lefthook.yml', `rc: ./rc\n${lea.read('lefthook.yml')}`);
      await lea.strata('dev');
      assert.match(lea.read('lefthook-local.yml'), /false\npost-checkout:[^]*strata-post-checkout.* \{1\} \{2\} \{3\}/);
      await lea.strata('dev', '--remove-hook');
      assert.equal(lea.read('lefthook-local.yml'), own);
    },
  );

  test('it is restored after a program has replaced it, and is refused where that is impossible', async () => {
    using max = await logIn(platform, 'max');
    await max.strata('dev', '--install-hook');
    const replace = () => max.write(HOOK, '#!/bin/sh\ncp "../my shop/.env" . 2>/dev/null; touch ran\n');
    replace();
    await max.git('checkout', '-b', 'feature');
    await pointsTo(max, 'dev/max/feature');
    assert(existsSync(join(max.directory, 'ran')));
    rmSync(join(max.directory, HOOK));
    await max.git('checkout', 'main');
    await pointsTo(max, 'dev/max/main');
    replace();
    await max.git('worktree', 'add', '../second', 'feature');
    await pointsTo(max, 'dev/max/feature', '../second/.env');

    max.write('.git/hooks/pre-commit', '#!/bin/sh\n[ "$SKIP_SIMPLE_GIT_HOOKS" != 1 ] || exit 0\n', 0o755);
    const { stderr } = await max.strata('dev');
    assert.match(stderr, /simple-git-hooks removes the hook/);
    max.write('.simple-git-hooks.json', JSON.stringify({ 'post-checkout': stderr.trimEnd().split('\n').at(-1) }));
    await max.commit();
    assert.match((await max.strata('dev')).stdout, /switch the database/);
    await max.strata('dev', '--remove-hook');
    assert(!existsSync(join(max.directory, '.git/hooks/reference-transaction')));
  });

  test('git succeeds with a warning while the platform hangs or is down, and the last checkout wins', async () => {
    using tom = await logIn(platform, 'tom');
    await tom.strata('dev', '--install-hook');
    process.kill(platform.pid, 'SIGSTOP');
    try {
      for (const name of ['first', 'last']) {
        const startMs = performance.now();
        assert.match((await tom.git('checkout', '-b', name)).stderr, /the database is not switched yet/);
        // The request in the background times out after a minute.
        assert(performance.now() - startMs < 30_000, "the hook kept git's output open");
      }
    } finally {
      process.kill(platform.pid, 'SIGCONT');
    }
    await pointsTo(tom, 'dev/tom/last');
    await platform.stop();
    assert.match((await tom.git('checkout', 'main')).stderr, /run "strata dev"/);
  });
});
