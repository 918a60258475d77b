/** Decides which variables of which env files `strata dev` sets, so that no usual source names another database. */
import { existsSync, realpathSync, statSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { withParametersOf } from '../../library/environment/connection-text.ts';
import { expanded } from '../../library/environment/env-text.ts';
import { packagesBelow, readEnvFile, readReplaced, TEST_FILES } from '../../library/environment/env-files.ts';
import { KEEP, Redirection } from '../../library/environment/redirection.ts';
import type { Variables } from '../../library/environment/variable-groups.ts';
import { isWrittenValue, templateOf } from './env-file.ts';
import { directoriesOf, isIgnored, isTracked, type Worktree } from './git.ts';
import { type DevSettings, SETTINGS_FILE } from './settings.ts';

/** Frameworks read this file before all others. */
const STRONGEST_FILE = '.env.development.local';
/** The files that common frameworks read in development. */
const USUAL_FILES = ['.env', '.env.local', '.env.development', STRONGEST_FILE, 'prisma/.env'];
/** In tests, frameworks read this file before all others, and skip `.env.local`. */
const STRONGEST_TEST_FILE = '.env.test.local';

export interface EnvPlan {
  /** The values for the env file. */
  readonly own: Record<string, string>;
  /** The values for the untracked files beside and below it, by their names. */
  readonly others: ReadonlyMap<string, Record<string, string>>;
  /** The sources of another database that Strata cannot change, each with its remedy. */
  readonly obstacles: readonly string[];
  /** The shell's variables that still name an earlier branch of `strata dev`. */
  readonly stale: readonly string[];
  /** For each directory and kind of tests, the variables of their env files, as they must be. */
  readonly tests: readonly Variables[];
}

type EnvFiles = Awaited<ReturnType<typeof findEnvFiles>>;

/** Reads what the application can get its database from. `path` is the real path of the env file. */
export async function findEnvFiles(worktree: Worktree, settings: DevSettings, path: string, shell: Variables) {
  const { directory, variables } = settings;
  const directories = directoriesOf(worktree);
  const filesIn = (folder: string, below = '') =>
    [...USUAL_FILES, ...TEST_FILES].map((name) => ({
      folder,
      name: join(below, name),
      file: join(folder, below, name),
      isForTests: TEST_FILES.includes(name),
    }));
  // A package without its own settings belongs to this application.
  const packages = packagesBelow(directory, (each) => existsSync(join(each, SETTINGS_FILE)));
  const candidates = [
    ...directories.slice(directories.indexOf(directory)).flatMap((folder) => filesIn(folder)),
    ...packages.flatMap((each) => filesIn(directory, relative(directory, each))),
  ].filter(({ file }, at, all) => all.findIndex((each) => each.file === file) === at);
  const template = await templateOf(worktree, path, variables);
  /** The files that start as copies of another worktree's. Without theirs, tests would erase the development data. */
  const copies = new Map<string, string>();
  for (const { folder, name, file, isForTests } of template === path ? [] : candidates) {
    const original = join(dirname(template), relative(dirname(path), realpathSync.native(directory)), name);
    if (!isForTests || folder !== directory || existsSync(file) || original === template) continue;
    const isFile = statSync(original, { throwIfNoEntry: false })?.isFile() === true;
    if (isFile && (await isIgnored(worktree, relative(worktree.root, file)))) copies.set(name, original);
  }
  const usual = candidates
    .filter(({ folder, name, file }) =>
      existsSync(file) ? realpathSync.native(file) !== path : folder === directory && copies.has(name),
    )
    .map((each) => ({ ...each, values: readEnvFile(existsSync(each.file) ? each.file : copies.get(each.name)!) }));
  const present = readEnvFile(template);
  // The env file is the one that the application prefers, and the files beside it come before those of packages.
  const sources: Variables[] = [present, ...usual.filter((each) => !each.isForTests).map((each) => each.values), shell];
  return { path, template, copies, present, usual, sources, shell };
}

/** `uri` is for the settings' variables, and `url` for all others. */
export async function planEnvFiles(
  worktree: Worktree,
  { directory, variables }: DevSettings,
  { path, copies, present, usual, sources, shell }: EnvFiles,
  { uri, url }: { readonly uri: string; readonly url: string },
): Promise<EnvPlan> {
  const redirection = new Redirection(url, [...sources, ...readReplaced(directory)], variables);
  const toUri = (names: readonly string[], from: readonly Variables[]) =>
    Object.fromEntries(
      names.map((name) => {
        const original = from.map((source) => expanded({ [name]: source[name] }, sources)[name]).find(Boolean);
        return [name, withParametersOf(original, uri)];
      }),
    );
  const changesOf = (source: Variables) => ({
    ...redirection.of(source),
    ...toUri(
      variables.filter((name) => source[name] !== undefined && !redirection.keeps(name)),
      [source],
    ),
  });
  const own = { ...redirection.of(present), ...toUri(variables, sources) };
  const tests = new Map<string, Variables>();
  const others = new Map<string, Record<string, string>>(copies.keys().map((name) => [name, {}]));
  const obstacles: string[] = [];
  /** The variables of tracked files that tests read, and that the env file overrides only in development. */
  const exposed: Record<string, string> = {};
  for (const { folder, name, file, values, isForTests } of usual) {
    const changes = isForTests ? redirection.ofTests(values) : changesOf(values);
    if (isForTests) {
      const kind = file.replace(/\.local$/, '');
      const before = tests.get(kind) ?? {};
      tests.set(kind, { ...before, ...expanded(values, [values, before, ...sources]), ...changes });
    }
    const [variable] = Object.keys(changes);
    if (variable === undefined) continue;
    const shown = relative(worktree.root, file);
    if (folder !== directory) obstacles.push(`${shown} sets ${variable}: put a ${SETTINGS_FILE} beside it`);
    else if (!(await isTracked(worktree, shown))) others.set(name, changes);
    else if (isForTests)
      obstacles.push(`${shown} sets ${variable}, and git tracks that file: move the line to an untracked file`);
    else if (isOverridden(name, relative(directory, path), directory)) {
      Object.assign(own, { ...changes, ...own });
      if (!name.startsWith('.env.development')) Object.assign(exposed, values);
    } else {
      const next = `remove the line, or set "env_file" in ${SETTINGS_FILE} to a file that your tools prefer`;
      obstacles.push(`${shown} sets ${variable}, and git tracks that file: ${next}`);
    }
  }
  const testFile = join(directory, STRONGEST_TEST_FILE);
  const read = (name: string) => readEnvFile(copies.get(name) ?? join(directory, name));
  const ofTests = { ...read('.env.test'), ...read(STRONGEST_TEST_FILE) };
  const missing = Object.entries(redirection.ofTests({ ...exposed, ...ofTests })).filter(
    ([name]) => name in exposed && !(name in ofTests),
  );
  if (missing.length > 0) {
    const shown = relative(worktree.root, testFile);
    if (await isTracked(worktree, shown))
      obstacles.push(`tests read ${missing[0]![0]} from a tracked file, and git tracks ${shown} too: untrack it`);
    else others.set(STRONGEST_TEST_FILE, { ...others.get(STRONGEST_TEST_FILE), ...Object.fromEntries(missing) });
  }
  // A connection string takes precedence over libpq's variables.
  const inShell = Object.entries(changesOf(shell))
    .filter(([name, value]) => shell[name] && shell[name] !== value && !/^PG[A-Z]+$/.test(name))
    .map(([name]) => name);
  const stale = inShell.filter((name) => isWrittenValue(worktree, shell[name]!));
  for (const name of inShell.filter((each) => !stale.includes(each))) {
    obstacles.push(`${name} is set in this shell, and programs prefer that value: unset it`);
  }
  return { own, others, obstacles, stale, tests: [...tests.values()] };
}

export function describeObstacles(obstacles: readonly string[]): string {
  const next = `Or run the program with "strata dev -- PROGRAM", or list the variable in ${KEEP}.`;
  return ['programs would still reach another database:', ...obstacles.map((each) => `  ${each}`), next].join('\n');
}

/** Returns true if tools prefer the env file `own` to the file `name` beside it. */
function isOverridden(name: string, own: string, directory: string): boolean {
  if (name !== '.env') return own === STRONGEST_FILE && name.startsWith('.env');
  // Prisma's commands read no other file than .env.
  return own.startsWith('.env.') && USUAL_FILES.includes(own) && !existsSync(join(directory, 'prisma'));
}
