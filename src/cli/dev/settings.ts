/** `strata.json`: the settings of `strata dev` that a repository shares with everyone who clones it. */
import { existsSync, mkdirSync, readFileSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { type Driver, DRIVERS } from '../../api/client/driver-forms.ts';
import { CliError } from '../../base/cli-error.ts';
import { timeMs } from '../client/numbers.ts';
import { readTextFile } from '../client/text-file.ts';
import { directoriesOf, type Worktree } from './git.ts';
import { replaceFile } from './replace-file.ts';

export const SETTINGS_FILE = 'strata.json';

export interface DevSettings {
  /** The directory of the settings file or, without one, the root of the working tree. */
  readonly directory: string;
  readonly base?: string | undefined;
  readonly role?: string | undefined;
  readonly database?: string | undefined;
  readonly envFile?: string | undefined;
  readonly variables: readonly string[];
  readonly driver?: Driver | undefined;
  readonly lifetimeMs: number;
}

interface Fields {
  readonly base?: string;
  readonly role?: string;
  readonly database?: string;
  readonly env_file?: string;
  readonly variables?: readonly string[];
  readonly driver?: Driver;
  readonly expires_in?: string;
}

const isText = (value: unknown): value is string => typeof value === 'string' && value.trim() !== '';
const isName = (value: unknown): boolean => isText(value) && /^[A-Za-z_]\w*$/.test(value);

/** For each field, its check and the description of a valid value. */
const FIELDS: Readonly<Record<keyof Fields, readonly [(value: unknown) => boolean, string]>> = {
  base: [isText, 'the name of a branch'],
  role: [isText, 'the name of a Postgres role'],
  database: [isText, 'the name of a database'],
  env_file: [isText, 'a path, such as ".env.local"'],
  variables: [
    (value) => Array.isArray(value) && value.length > 0 && value.every(isName),
    'a list of names, such as ["DATABASE_URL", "DIRECT_URL"]',
  ],
  driver: [(value) => DRIVERS.some((each) => each === value), `one of ${DRIVERS.join(', ')}`],
  expires_in: [isDuration, 'a number of minutes, hours or days, such as "36h" or "30d"'],
};

/**
 * Reads the nearest settings file between the working directory and the root of the working tree. A commit that is
 * older than that file gets the remembered copy, because the defaults could copy production instead of the base.
 */
export function readSettings(worktree: Worktree, report: (text: string) => void): DevSettings {
  const directories = directoriesOf(worktree);
  const present = directories.findLast((directory) => existsSync(join(directory, SETTINGS_FILE)));
  const found = present ?? directories.findLast((directory) => existsSync(copyOf(worktree, directory)));
  let fields: Fields = {};
  if (present !== undefined) fields = readFields(join(present, SETTINGS_FILE));
  else if (found !== undefined) {
    const copy = copyOf(worktree, found);
    report(`note: there is no ${SETTINGS_FILE} here, so its last copy applies: to use the defaults, delete ${copy}`);
    fields = readFields(copy);
  }
  return {
    directory: found ?? worktree.root,
    base: fields.base,
    role: fields.role,
    database: fields.database,
    envFile: fields.env_file?.replaceAll('\\', '/'),
    variables: fields.variables ?? ['DATABASE_URL'],
    driver: fields.driver,
    lifetimeMs: timeMs(fields.expires_in ?? '14d'),
  };
}

/** Copies the settings file, if there is one, to the git directory. */
export function rememberSettings(worktree: Worktree, { directory }: DevSettings): void {
  const path = join(directory, SETTINGS_FILE);
  if (!existsSync(path)) return;
  const copy = copyOf(worktree, directory);
  const content = readFileSync(path);
  if (existsSync(copy) && readFileSync(copy).equals(content)) return;
  mkdirSync(dirname(copy), { recursive: true });
  replaceFile(copy, content);
}

/** Returns the place in the git directory for what Strata remembers of the application in `directory`. */
export function stateOf({ root, commonDirectory }: Worktree, directory: string): string {
  return join(commonDirectory, 'strata-settings', relative(root, directory));
}

function copyOf(worktree: Worktree, directory: string): string {
  return join(stateOf(worktree, directory), SETTINGS_FILE);
}

function readFields(path: string): Fields {
  const text = readTextFile(path, path, 'fix or remove it');
  let fields: unknown;
  try {
    fields = JSON.parse(text);
  } catch (error) {
    throw new CliError(`${path} is not valid JSON (${(error as Error).message}): fix or remove it`);
  }
  if (typeof fields !== 'object' || fields === null || Array.isArray(fields)) {
    throw new CliError(`${path} must contain an object, such as {"base": "staging"}`);
  }
  for (const [name, value] of Object.entries(fields)) {
    if (!Object.hasOwn(FIELDS, name)) {
      throw new CliError(
        `${path} has the unknown field ${JSON.stringify(name)}: use ${Object.keys(FIELDS).join(', ')}`,
      );
    }
    const [isValid, expected] = FIELDS[name as keyof Fields];
    if (!isValid(value)) throw new CliError(`"${name}" in ${path} must be ${expected}, not ${JSON.stringify(value)}`);
  }
  return fields;
}

function isDuration(value: unknown): boolean {
  try {
    return isText(value) && timeMs(value) > 0;
  } catch {
    return false;
  }
}
