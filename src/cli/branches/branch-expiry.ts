/** Branch expiration options, and `strata branches set-expiration`. */
import type { Command } from 'commander';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { parseTime } from '../client/point.ts';
import { timeMs } from '../client/numbers.ts';

export interface ExpiryOptions {
  readonly expiresAt?: string;
  /** The time from now until the branch is deleted automatically, in milliseconds. */
  readonly expiresIn?: number;
}

export function withExpiry(command: Command): Command {
  return command
    .option('--expires-at <time>', "delete automatically at this time, such as 'tomorrow 18:00'")
    .option('--expires-in <time>', 'delete automatically after this duration, such as 90m, 36h or 7d', timeMs);
}

/**
 * Converts `--expires-at` or `--expires-in` to a branch expiration time in the API's format. Returns undefined if
 * neither option was given.
 */
export function expiresAt(options: ExpiryOptions, context: CliContext): string | undefined {
  const { expiresAt: at, expiresIn: inMs } = options;
  if (at !== undefined && inMs !== undefined) {
    throw new CliError('--expires-at and --expires-in cannot both be specified', 2);
  }
  if (inMs !== undefined) return new Date(context.now() + inMs).toISOString();
  return at === undefined ? undefined : parseTime(at, context, '--expires-at');
}

export function setExpirationCommand(context: CliContext): Command {
  const example = 'branches set-expiration dev --expires-in 7d';
  return withExpiry(
    projectCommand('set-expiration', 'set the time at which a branch is deleted automatically', example),
  )
    .argument('<branch>', 'name or ID of the branch')
    .option('--never', 'remove the expiration time')
    .action(async (wanted: string, options: ProjectOptions & ExpiryOptions & { readonly never?: true }) => {
      // Also accept `--expires-at null` for "never", as Neon's CLI does.
      const isNever = options.never === true || options.expiresAt === 'null';
      const time = isNever ? null : expiresAt(options, context);
      if (time === undefined)
        throw new CliError('no expiration specified: use --expires-at, --expires-in or --never', 2);
      const { api, project } = await openProject(context, options);
      const { id } = await findBranch(api, project, wanted);
      const { branch } = await api.request('PATCH /projects/:project/branches/:branch', {
        project: project.id,
        branch: id,
        body: { branch: { expires_at: time } },
      });
      const when = branch.expires_at === undefined ? 'does not expire' : `expires at ${branch.expires_at}`;
      show(context, options, branch, () => `branch ${branch.name} (${id}) ${when}`);
    });
}
