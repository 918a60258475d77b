/**
 * Keeps the hook of `strata dev` in the hooks that lefthook generates, through its untracked local configuration.
 *
 * Lefthook writes its option `rc` into each hook, and all worktrees share those, so that option also reaches a new
 * worktree. If the repository has its own `rc`, a command is added instead, and hook-guard.ts covers the others.
 */
import { existsSync, lstatSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { exclude } from './git-exclude.ts';
import { isTracked, type Worktree } from './git.ts';
import { replaceFile } from './replace-file.ts';

export const RC_FILE = 'strata-lefthook-rc';
const RC = `"$(git rev-parse --git-common-dir)/${RC_FILE}"`;
const COMMAND = ['post-checkout', 'commands', 'strata-dev'];
const EXTENSIONS = ['yml', 'yaml', 'json', 'jsonc', 'toml'];
/** Matches the options that can give a configuration an `rc`, in any of its formats. */
const HAS_RC = /^\W*(?:rc|extends|remotes)\b/m;

interface Lines {
  /** The present content of the hook. */
  readonly hook: string;
  /** The line that the hook needs, and the name of the script that it calls. */
  readonly wrap: string;
  readonly script: string;
}

/** Returns undefined if lefthook cannot replace the hook. */
export async function attach(
  worktree: Worktree,
  { hook, wrap, script }: Lines,
): Promise<{ readonly path: string; readonly obstacle?: string } | undefined> {
  const [main, local] = [findFile(worktree, 'lefthook'), findFile(worktree, 'lefthook-local')];
  if (main === undefined && local === undefined) return undefined;
  const [mainText, localText] = [textOf(worktree, main), textOf(worktree, local)];
  if (mainText.includes(script)) return { path: join(worktree.root, main!) };
  const name = local ?? 'lefthook-local.yml';
  const path = join(worktree.root, name);
  const otherText = `${mainText}\n${localText.replace(new RegExp(`^rc:.*${RC_FILE}.*`, 'm'), '')}`;
  const isRcFree = !HAS_RC.test(otherText);
  // A command would make lefthook replace a hook that the repository has written itself.
  const isGenerated = hook.includes('call_lefthook') || otherText.includes('post-checkout');
  const rc = `[ "\${0##*/}" != post-checkout ] || {\n  ${wrap}\n}\n`;
  const rcPath = join(worktree.commonDirectory, RC_FILE);
  if (isRcFree && !(existsSync(rcPath) && readFileSync(rcPath, 'utf8') === rc)) replaceFile(rcPath, rc, 0o644);
  const run = `s="$(git rev-parse --git-common-dir)/${script}"; [ ! -f "$s" ] || sh "$s" {1} {2} {3}`;
  const isDone = await edit(worktree, name, isRcFree ? { rc: RC } : isGenerated ? { run } : {});
  if (!isRcFree && !isGenerated) return undefined;
  if (isDone || localText.includes(script)) return { path };
  return isGenerated ? { path, obstacle: `${name} is tracked, or is not plain YAML` } : undefined;
}

export async function detach(worktree: Worktree): Promise<void> {
  rmSync(join(worktree.commonDirectory, RC_FILE), { force: true });
  const name = findFile(worktree, 'lefthook-local');
  if (name !== undefined) await edit(worktree, name, {});
}

/** Gives the local configuration exactly these additions. Returns false if it cannot be edited. */
async function edit(worktree: Worktree, name: string, { rc, run }: { rc?: string; run?: string }): Promise<boolean> {
  const path = join(worktree.root, name);
  const status = lstatSync(path, { throwIfNoEntry: false });
  if (!/\.ya?ml$/.test(name) || status?.isFile() === false) return false;
  const { isMap, parseDocument } = (await import('yaml')).default;
  const document = parseDocument(textOf(worktree, name));
  if (document.errors.length > 0 || !(document.contents === null || isMap(document.contents))) return false;
  const hasRc = document.get('rc') === RC;
  if (hasRc === (rc !== undefined) && document.getIn([...COMMAND, 'run']) === run) return true;
  if (await isTracked(worktree, name)) return false;
  if (rc !== undefined) document.set('rc', rc);
  else if (hasRc) document.delete('rc');
  if (run !== undefined) document.setIn([...COMMAND, 'run'], run);
  else if (document.hasIn(COMMAND)) {
    document.deleteIn(COMMAND);
    for (const parent of [COMMAND.slice(0, 2), COMMAND.slice(0, 1)]) {
      const node = document.getIn(parent);
      if (isMap(node) && node.items.length === 0) document.deleteIn(parent);
    }
  }
  exclude(worktree, path);
  const text = document.toString({ lineWidth: 0 });
  if (text.trim() === '{}') rmSync(path);
  else replaceFile(path, text, (status?.mode ?? 0o644) & 0o777);
  return true;
}

/** Finds a configuration in lefthook's order (loadFirst in its internal/config/loader.go). */
function findFile({ root }: Worktree, stem: string): string | undefined {
  return EXTENSIONS.flatMap((extension) => ['', '.', '.config/'].map((start) => `${start}${stem}.${extension}`)).find(
    (name) => existsSync(join(root, name)),
  );
}

function textOf({ root }: Worktree, name: string | undefined): string {
  const path = join(root, name ?? '.');
  return lstatSync(path, { throwIfNoEntry: false })?.isFile() ? readFileSync(path, 'utf8') : '';
}
