/**
 * The git hook that runs `strata dev` after a checkout. It has two parts: a script in the git directory, and a line
 * that calls the script (hook-files.ts).
 */
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join, relative, sep } from 'node:path';
import { CliError } from '../../base/cli-error.ts';
import { quoteForShell } from '../../base/format.ts';
import type { CliContext } from '../client/context.ts';
import type { Worktree } from './git.ts';
import { AROUND, attachHook, CALL, detachHook, RUNNING, SCRIPT } from './hook-files.ts';
import { replaceFile } from './replace-file.ts';

/** JSON that has the options for each directory in which the script runs the command. */
const ENTRIES = 'strata-hook.json';
const BY_HAND = `make your post-checkout hook run this shell command with its arguments:\n  ${CALL}`;
/** How long git waits. After that, the switch continues in the background. */
const WAIT_SECONDS = 2;

type Entries = Readonly<Record<string, readonly string[]>>;

/** Makes the hook run `strata dev` with `options` in `directory`, besides other directories. */
export async function installHook(
  { environment, printError }: CliContext,
  worktree: Worktree,
  directory: string,
  options: readonly string[],
): Promise<void> {
  const entriesPath = join(worktree.commonDirectory, ENTRIES);
  const entries = { ...readEntries(entriesPath), [entryOf(worktree, directory)]: options };
  replaceFile(entriesPath, JSON.stringify(entries), 0o644);
  replaceFile(join(worktree.commonDirectory, SCRIPT), script(entries), 0o644);
  const { paths, obstacles } = await attachHook(worktree, environment);
  if (obstacles.length > 0) throw new CliError(`${obstacles.join('; ')}; to finish, ${BY_HAND}`);
  printError(`installed the git hook in ${paths.join(' and ')}`);
}

/**
 * Adds an installed hook again where a hook manager has removed it, or a new worktree lacks it. Returns true if a
 * checkout switches the database of `directory`.
 */
export async function repairHook(
  { environment, printError }: CliContext,
  worktree: Worktree,
  directory: string,
): Promise<boolean> {
  const path = join(worktree.commonDirectory, SCRIPT);
  if (!existsSync(path)) return false;
  if (!readFileSync(path, 'utf8').includes(AROUND)) {
    printError('warning: an earlier release installed the git hook: run "strata dev --install-hook" again');
    return true;
  }
  const { obstacles } = await attachHook(worktree, environment);
  if (obstacles.length > 0) {
    printError(`warning: a checkout may not switch the database: ${obstacles.join('; ')}; ${BY_HAND}`);
  }
  const entries = readEntries(join(worktree.commonDirectory, ENTRIES));
  return obstacles.length === 0 && Object.hasOwn(entries, entryOf(worktree, directory));
}

/** Returns false if the hook was not installed. */
export async function removeHook(worktree: Worktree): Promise<boolean> {
  const wasInstalled = existsSync(join(worktree.commonDirectory, SCRIPT));
  for (const name of [SCRIPT, ENTRIES]) rmSync(join(worktree.commonDirectory, name), { force: true });
  await detachHook(worktree);
  return wasInstalled;
}

function entryOf({ root }: Worktree, directory: string): string {
  return `./${relative(root, directory).replaceAll(sep, '/')}`;
}

function readEntries(path: string): Entries {
  try {
    return existsSync(path) ? (JSON.parse(readFileSync(path, 'utf8')) as Entries) : {};
  } catch (cause) {
    throw new CliError(`could not read ${path}: run "strata dev --remove-hook", and install it again`, 1, { cause });
  }
}

function script(entries: Entries): string {
  // Use absolute paths, because an editor may run git with another PATH than a terminal has.
  const program = [process.execPath, process.argv[1]!].map((path) => path.replaceAll(sep, '/'));
  const steps = Object.entries(entries).map(([directory, options]) => {
    const command = [...program, 'dev', '--from-hook', ...options].map(quoteForShell).join(' ');
    return `(cd ${quoteForShell(directory)} 2>/dev/null || exit 0; ${command}) || result=failed`;
  });
  return `# Written by "strata dev --install-hook". A switch never fails, and delays git by at most ${WAIT_SECONDS} s.
switch_all() {
  result=switched
  ${steps.join('\n  ')}
}
switch() (
  [ "$3" = 1 ] || exit 0 # Git checked out files, not a branch.
  log="$(git rev-parse --absolute-git-dir)/strata-dev.log"
  unset $(git rev-parse --local-env-vars)
  rm -f "$log"
  # The first of the two jobs to end reports the outcome.
  outcome=$({
    # Without exec, the jobs would keep a copy of git's output open, and an editor would wait for them.
    exec </dev/null 2>/dev/null
    { switch_all >"$log" 2>&1; echo "$result"; } &
    { sleep ${WAIT_SECONDS}; echo late; } &
  } | { read -r first; echo "$first"; })
  cat "$log" >&2
  case $outcome in
    failed) echo 'strata: the env file still names the previous database: run "strata dev"' >&2 ;;
    late) echo 'strata: the database is not switched yet: run "strata dev" before you use it' >&2 ;;
  esac
)
if [ "$1" != ${AROUND} ]; then
  [ "$${RUNNING}" = "$1$2" ] || switch "$@"
  exit 0
fi
hook=$2
shift 2
switch "$@"
${RUNNING}="$1$2" "$hook" "$@"
status=$?
# In a new worktree, the previous commit is all zeros. Hooks often copy the env file of another worktree there.
case $1 in *[!0]*) ;; *) switch "$@" ;; esac
exit $status
`;
}
