/** Chooses the database of a branch for `strata dev`: the one that the application's connection string names. */
import { existsSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { CliError } from '../../base/cli-error.ts';
import { expanded } from '../../library/environment/env-text.ts';
import { originalsOf } from '../../library/environment/redirection.ts';
import type { Variables } from '../../library/environment/variable-groups.ts';
import type { CliContext, ProjectScope } from '../client/context.ts';
import { isWrittenValue } from './env-file.ts';
import type { Worktree } from './git.ts';
import { replaceFile } from './replace-file.ts';
import { type DevSettings, SETTINGS_FILE, stateOf } from './settings.ts';

/** Has two lines: a database that a branch lacked, and the one that replaced it in the env file. */
const SUBSTITUTE_FILE = 'substitute-database';

export interface DatabaseRequest {
  readonly worktree: Worktree;
  readonly settings: DevSettings;
  /** The variables that the application can get, with the strongest source first. */
  readonly sources: readonly Variables[];
  /** The database that an option or a setting names. */
  readonly named: string | undefined;
}

/** Returns undefined for the branch's first database. */
export async function chooseDatabase(
  { printError }: CliContext,
  { api }: ProjectScope,
  branch: Branch,
  { worktree, settings, sources, named }: DatabaseRequest,
): Promise<string | undefined> {
  const [original] = sources
    .flatMap((source) =>
      originalsOf(expanded(source, sources), settings.variables).map(({ name, place }) => ({
        database: place.database,
        value: source[name]!,
      })),
    )
    .filter(({ database }) => database !== '');
  const wanted = named ?? original?.database;
  if (wanted === undefined) return undefined;
  const { databases } = await api.request('GET /projects/:project/branches/:branch/databases', branchParams(branch));
  const names = databases.map(({ name }) => name);
  const record = join(stateOf(worktree, settings.directory), SUBSTITUTE_FILE);
  const isWritten = named === undefined && isWrittenValue(worktree, original!.value);
  const [missing = '', substitute] = isWritten && existsSync(record) ? readFileSync(record, 'utf8').split('\n') : [];
  if (substitute === wanted && names.includes(missing)) return missing;
  if (names.includes(wanted)) {
    if (!isWritten) rmSync(record, { force: true });
    return wanted;
  }
  const problem = `branch ${branch.name} has no database ${JSON.stringify(wanted)}`;
  const [only = substitute, ...others] = substitute !== undefined && names.includes(substitute) ? [] : names;
  if (named !== undefined || only === undefined || others.length > 0) {
    const next = `name one in --database, or in "database" in ${SETTINGS_FILE}`;
    throw new CliError(`${problem}, but ${names.join(', ') || 'none'}: ${next}`, 1, { code: 'NOT_FOUND' });
  }
  printError(`warning: ${problem}, so the application gets ${only}`);
  mkdirSync(dirname(record), { recursive: true });
  replaceFile(record, `${wanted}\n${only}`);
  return only;
}
