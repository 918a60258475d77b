/** The result of `strata login`: a JSON file with mode 0600 in the user's state directory. There is at most one. */
import { readFileSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { CliError } from '../../base/cli-error.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { stateDirectory } from '../../base/disk/state-directory.ts';

export interface SavedLogin {
  /** The origin of the API. */
  readonly url: string;
  readonly key: string;
  readonly key_id: number;
  /** The certificates to trust for this origin, in PEM format. If absent, those of the system apply. */
  readonly ca?: string | undefined;
}

export function loginPath(environment: NodeJS.ProcessEnv): string {
  return join(stateDirectory(environment), 'login.json');
}

export function readLogin(environment: NodeJS.ProcessEnv): SavedLogin | undefined {
  let text: string;
  try {
    text = readFileSync(loginPath(environment), 'utf8');
  } catch {
    // A service account or a container may have no readable home directory, and needs no login.
    return undefined;
  }
  try {
    const login = JSON.parse(text) as SavedLogin;
    if (URL.canParse(login.url) && typeof login.key === 'string') return login;
  } catch {
    // The parser's message is omitted, because it quotes the key.
  }
  throw new CliError(`${loginPath(environment)} is not a valid login: remove the file, and run "strata login" again`);
}

/**
 * Creates the directory for the saved login. Call it before redeeming a single-use sign-in link, so that a failure does
 * not waste the link.
 */
export function prepareLogin(environment: NodeJS.ProcessEnv): void {
  makeDirectories(dirname(loginPath(environment)), 0o700);
}

export function writeLogin(environment: NodeJS.ProcessEnv, login: SavedLogin): void {
  writeFileDurably(loginPath(environment), `${JSON.stringify(login, undefined, 2)}\n`, 0o600);
}

export function removeLogin(environment: NodeJS.ProcessEnv): void {
  rmSync(loginPath(environment), { force: true });
}
