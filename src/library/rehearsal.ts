/**
 * Rehearses a migration: runs it on a new branch while the platform records statements and locks, and reports those
 * with the resulting diff. It uses only API requests that a sandbox key may make.
 */
import { decide } from '../api/access/policy.ts';
import type { ApiClient } from '../api/client/api-client.ts';
import type { Branch } from '../api/v2/branches.ts';
import { branchParams } from '../api/v2/client-helpers.ts';
import type { RowDifference, SchemaDifference } from '../api/v2/diffs.ts';
import { REHEARSAL_MARK } from '../api/v2/rehearsal/mark.ts';
import type { Recording } from '../api/v2/rehearsal/recordings.ts';
import { StrataError } from '../base/errors.ts';

/** The report of a rehearsal. Only the message of a statement's error can contain values of rows. */
export interface Rehearsal extends Recording {
  readonly parent: string;
  /** The name of the branch, if it was kept. */
  readonly branch?: string;
  readonly exit_code: number;
  /** A diff is absent if it was not requested or could not be computed. `notes` then has the error. */
  readonly schema?: SchemaDifference;
  readonly rows?: RowDifference;
}

export interface RehearsalOptions {
  /** Keeps the branch under this name. If an earlier rehearsal kept a branch of that name, that one is reset. */
  readonly keepAs?: string | undefined;
  readonly skipsRows?: boolean;
  /** Ends the rehearsal after its current step. */
  readonly signal?: AbortSignal | undefined;
}

/** Runs the migration on the branch, and resolves to its exit code. */
export type Migration = (branch: Branch) => Promise<number>;

/** The lifetime of a temporary branch. It expires in case this process is killed before it can delete the branch. */
const LIFETIME_MS = 24 * 3_600_000;
/**
 * Keep the compute running for an hour when idle. A suspend can lose the recorded statements and locks, and a migration
 * tool may take minutes to connect.
 */
const SUSPEND_TIMEOUT_SECONDS = 3600;

export async function rehearse(
  api: ApiClient,
  parent: Branch,
  run: Migration,
  options: RehearsalOptions = {},
): Promise<Rehearsal> {
  if (options.keepAs !== undefined) {
    const branch = await createOrReset(api, parent, options.keepAs);
    return { parent: parent.name, branch: branch.name, ...(await record(api, branch, run, options)) };
  }
  const branch = await create(api, parent, `rehearsal-${crypto.randomUUID().slice(0, 8)}`, true);
  let report: Awaited<ReturnType<typeof record>>;
  try {
    report = await record(api, branch, run, options);
  } catch (error) {
    await remove(api, branch).catch(() => {}); // Report the first error. The branch expires.
    throw error;
  }
  const notes = await remove(api, branch).then(
    () => [],
    (error: Error) => [`Could not delete branch ${branch.name}, which expires by itself: ${error.message}`],
  );
  return { parent: parent.name, ...report, notes: [...report.notes, ...notes] };
}

async function record(api: ApiClient, branch: Branch, run: Migration, { signal, skipsRows }: RehearsalOptions) {
  const params = branchParams(branch);
  await api.request('POST /projects/:project/branches/:branch/recording', params);
  signal?.throwIfAborted();
  const exitCode = await run(branch);
  const recording = await api.request('DELETE /projects/:project/branches/:branch/recording', params);
  const notes = [...recording.notes];
  const compare = <Diff>(what: string, request: () => Promise<Diff>): Promise<Diff | undefined> => {
    signal?.throwIfAborted();
    return request().catch((error: Error) => void notes.push(`Could not compare the ${what}: ${error.message}`));
  };
  const schema = await compare('schemas', () =>
    api.request('GET /projects/:project/branches/:branch/compare_objects', params),
  );
  const rows = skipsRows
    ? undefined
    : await compare('rows', () => api.request('GET /projects/:project/branches/:branch/compare_rows', params));
  return { exit_code: exitCode, ...recording, notes, ...(schema && { schema }), ...(rows && { rows }) };
}

async function createOrReset(api: ApiClient, parent: Branch, name: string): Promise<Branch> {
  const { branches, annotations } = await api.request('GET /projects/:project/branches', {
    project: parent.project_id,
    query: { search: name, lookup: name },
  });
  const existing = branches.find((each) => each.name === name);
  if (existing === undefined) return create(api, parent, name, false);
  if (annotations[existing.id]?.value[REHEARSAL_MARK] === undefined || existing.protected || existing.default) {
    const next = 'specify another name, or delete that branch';
    throw new StrataError('conflict', `branch ${name} is not a rehearsal's branch, so it will not be reset: ${next}`);
  }
  const { branch, backup } = await api.request('POST /projects/:project/branches/:branch/restore', {
    ...branchParams(existing),
    body: { source_branch_id: parent.id },
  });
  await remove(api, backup);
  return branch;
}

async function create(api: ApiClient, parent: Branch, name: string, isTemporary: boolean): Promise<Branch> {
  const { principal } = await api.request('GET /users/me/access');
  const parentExpiryMs = parent.expires_at === undefined ? Infinity : Date.parse(parent.expires_at);
  const expiryMs = Math.min(isTemporary ? Date.now() + LIFETIME_MS : Infinity, parentExpiryMs);
  // The latest expiration time that a sandbox key allows for a new branch. It is also the default for such a key.
  const keyLimitMs = Date.now() + (principal.branch_ttl_seconds ?? Infinity) * 1000;
  // Restrict a temporary copy of a restricted branch, or every developer could read it. A caller who may not restrict
  // branches can copy only data that all developers may read anyway.
  const mayRestrict = decide(principal, 'branch.restrict', { projectId: parent.project_id }).outcome === 'allow';
  const { branch } = await api.request('POST /projects/:project/branches', {
    project: parent.project_id,
    body: {
      branch: {
        parent_id: parent.id,
        name,
        ...(isTemporary && parent.restricted === true && mayRestrict && { restricted: true }),
        ...(expiryMs < keyLimitMs && { expires_at: new Date(expiryMs).toISOString() }),
      },
      endpoints: [{ type: 'read_write', ...(isTemporary && { suspend_timeout_seconds: SUSPEND_TIMEOUT_SECONDS }) }],
      annotation_value: { [REHEARSAL_MARK]: '' },
    },
  });
  return branch;
}

async function remove(api: ApiClient, branch: Branch): Promise<void> {
  const query = { hard_delete: true };
  await api.request('DELETE /projects/:project/branches/:branch', { ...branchParams(branch), query });
}
