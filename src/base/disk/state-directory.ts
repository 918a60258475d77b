/** The user's directory for state that is neither data nor configuration: XDG_STATE_HOME, or else ~/.local/state. */
import { userInfo } from 'node:os';
import { join } from 'node:path';

/** Returns Strata's subdirectory of the user's state directory. It may not exist yet. */
export function stateDirectory(environment: NodeJS.ProcessEnv): string {
  // HOME is not used, because under sudo it may belong to another user, who could not read root's files there.
  return join(environment['XDG_STATE_HOME'] || join(userInfo().homedir, '.local', 'state'), 'strata');
}
