/** The user's directory for state that is neither data nor configuration: XDG_STATE_HOME, or else ~/.local/state. */
import { userInfo } from 'node:os';
import { join } from 'node:path';

/** Returns Strata's subdirectory of the user's state directory. It may not exist yet. */
export function stateDirectory(environment: NodeJS.ProcessEnv): string {
  // Take the home directory from the user database instead of $HOME. Under sudo, $HOME can be the invoking user's
  // directory, and that user could not read the files that root would create there.
  return join(environment['XDG_STATE_HOME'] || join(userInfo().homedir, '.local', 'state'), 'strata');
}
