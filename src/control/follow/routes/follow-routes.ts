/** API routes for following an outside Postgres. Only admins can make Strata connect to an address. */
import type { Follow } from '../../../api/v2/follow/follows.ts';
import { WATCH_SECONDS_DEFAULT } from '../../../api/v2/follow/late-writes.ts';
import { StrataError } from '../../../base/errors.ts';
import { DEFAULT_ROLE_NAME } from '../../core/identifiers.ts';
import { describeFollow, describeFollowFor, lastingNotes } from '../follow-status.ts';
import { remoteHostOf, whileConnected } from '../../routes/answers.ts';
import { requireAccepted } from '../../core/consent.ts';
import { noteRisks } from '../follows.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { prepareLogins } from './logins.ts';

const CUTOVER_TIMEOUT_SECONDS = 300;
const BYPASS_WARNING =
  `the project's role ${DEFAULT_ROLE_NAME} bypasses row-level security, and has the privileges of all roles: ` +
  'give the application the connection string of the role that it used in the source';

export function registerFollows({ serve, control }: ApiScope): void {
  const { follows } = control;
  const current = (projectId: string): Follow => describeFollow(control, follows.get(projectId));

  serve('GET /follows', ({ access }) => ({
    follows: follows
      .listWithWatched()
      .filter((row) => access.mayOnProject('project.read', row.project_id) && access.sees(row.branch_id))
      .map((row) => describeFollowFor(control, row, access)),
  }));

  serve('POST /follows/check', async ({ body }) => ({ check: await follows.check(body.follow) }));

  serve('POST /follows', async ({ body }) => {
    const { row, check } = await follows.start(body.follow);
    return { follow: describeFollow(control, row), check };
  });

  serve('POST /follows/forget', ({ body }) => ({
    forgotten: follows.reconciler.leftovers.forget(body.slot_name),
  }));

  serve('GET /projects/:project/follow', ({ params, access }) => {
    const row = follows.get(params.project);
    access.requireOnBranch('branch.read', row.project_id, row.branch_id);
    return { follow: describeFollowFor(control, row, access) };
  });

  serve('GET /projects/:project/follow/late_writes', async ({ params, access }) => {
    access.requireOnBranch('branch.connect', params.project, follows.get(params.project).branch_id);
    await follows.readLateWrites(params.project);
    const writes = follows.reconciler.lateWrites.writesOf(follows.get(params.project));
    return { follow: current(params.project), late_writes: writes };
  });

  serve('PATCH /projects/:project/follow', async ({ params, body }) => {
    const left = await follows.change(params.project, body.follow);
    return { follow: current(params.project), left_in_source: left };
  });

  serve('POST /projects/:project/follow/copy', async ({ params, body }) => {
    const left = await follows.copyAgain(params.project, body?.exclude, body?.copy_jobs);
    return { follow: current(params.project), left_in_source: left };
  });

  serve('POST /projects/:project/follow/cutover', async (request, reply) => {
    const { params, body } = request;
    const { checksums = true, timeout_seconds: seconds = CUTOVER_TIMEOUT_SECONDS, passwords = {} } = body ?? {};
    requireAccepted(noteRisks(lastingNotes(follows, follows.get(params.project))));
    // Cancel the cutover if the client disconnects. Otherwise it could complete later, when the source happens to have
    // no writes.
    const signal = whileConnected(reply, new StrataError('conflict', 'the cutover was cancelled'));
    const watchMs = 1000 * (body?.watch_seconds ?? WATCH_SECONDS_DEFAULT);
    const prepared = await prepareLogins(control, params.project, new Map(Object.entries(passwords)));
    const options = { comparesChecksums: checksums, timeoutMs: seconds * 1000, watchMs, onSwitch: prepared.store };
    const { left, tableCount, notes } = await follows.cutover(params.project, options, signal);
    const warnings = [BYPASS_WARNING];
    // The cutover has happened, so a failure from here on must not look like its failure.
    const logins = await prepared.finish(remoteHostOf(request)).catch((error: Error) => {
      const hint = 'use "strata connection-string --role", or ALTER ROLE … PASSWORD';
      warnings.push(`could not give the roles their connection strings (${error.message}): ${hint}`);
      return [];
    });
    await follows.readLateWrites(params.project, false);
    return { follow: current(params.project), left_in_source: left, table_count: tableCount, notes, logins, warnings };
  });

  serve('DELETE /projects/:project/follow', async ({ params }) => {
    const before = current(params.project);
    const { left, isProjectDeleted } = await follows.stopFollowing(params.project);
    const follow = isProjectDeleted ? { ...before, state: 'ended' as const } : current(params.project);
    return { follow, left_in_source: left, is_project_deleted: isProjectDeleted };
  });
}
