/** For each operation of api/access/branch-rules.ts, what a user does to perform it. */
import { join } from 'node:path';
import type { BranchOperation } from '../../../../src/api/access/branch-rules.ts';
import type { Branch } from '../../../../src/api/v2/branches.ts';
import type { TestPlatform } from '../../../harness/platform.ts';

/** A branch with the table `orders` in the database `shop`. */
export interface Subject {
  readonly platform: TestPlatform;
  readonly branch: Branch;
  /** An ordinary branch with the same schema. */
  readonly otherId: string;
  readonly endpointId: string;
  readonly lsn: string;
}

export const MASKS = { databases: { shop: { tables: { orders: { id: 'keep', item: 'null' } } } } };
export const tomorrow = (): string => new Date(Date.now() + 86_400_000).toISOString();

/** Rejects with the status and the message if the request fails. */
export async function call<T>(platform: TestPlatform, method: string, path: string, body?: unknown): Promise<T> {
  const response = await platform.api(method, path, body);
  if (response.status >= 300) throw new Error(`${response.status} ${(response.body as Error).message}`);
  return response.body as T;
}

export function attemptsOn(subject: Subject): Record<BranchOperation, () => Promise<unknown>> {
  const { platform, branch, otherId, endpointId, lsn } = subject;
  const { id, project_id: projectId } = branch;
  const own = `/branches/${id}`;
  const send = (method: string, path: string, body?: unknown) => () =>
    call(platform, method, `/projects/${projectId}${path}`, body);
  const child = (fields: object) => send('POST', '/branches', { branch: { parent_id: id, ...fields } });
  const merge = (options: object) => send('POST', `${own}/merge`, { merge: { source_branch_id: otherId, ...options } });
  const script = (source: string, target: string) =>
    send('POST', '/merge_requests', {
      merge_request: {
        ...{ title: 'a', source_branch_id: source, branch_id: target },
        script: { sql: 'ALTER TABLE orders ADD note text', db_name: 'shop' },
      },
    });
  const setting = (settings: object) => send('PATCH', '', { project: { settings } });
  const upgrade = { pg_version: branch.pg_version + 1 };
  return {
    connect: send('POST', `/endpoints/${endpointId}/start`),
    write: send('POST', `${own}/row_transfers`, { source_branch_id: otherId }),
    add_primary: send('POST', '/endpoints', { endpoint: { branch_id: id, type: 'read_write' } }),
    change_catalog: send('POST', `${own}/roles`, { role: { name: 'ann' } }),
    reset_password: send('POST', `${own}/roles/stratadb_owner/reset_password`),
    import: () => call(platform, 'POST', '/database_imports', { import: { project_id: projectId, branch_id: id } }),
    import_grants: send('POST', `${own}/databases/shop/imported_grants`, { grants: [] }),
    export: () => platform.cli(['export', id, '--project', projectId, '--pgdata', join(platform.dataDir, id)]),
    create_child: child({}),
    disjoint_sequences: child({ disjoint_sequences: true }),
    use_lsn: child({ parent_lsn: lsn }),
    snapshot: send('POST', `${own}/snapshot`),
    compare: send('GET', `${own}/compare_rows?base_branch_id=${otherId}`),
    list_pages: send('GET', `${own}/changes?compare_to=${otherId}`),
    read_history: send('GET', `${own}/commits`),
    mask: send('POST', `${own}/masks/check`, { rules: MASKS }),
    rehearse: () => send('POST', `${own}/recording`)().then(send('DELETE', `${own}/recording`)),
    merge_into: merge({}),
    merge_rows: merge({}),
    merge_from: send('POST', `/branches/${otherId}/merge`, { merge: { source_branch_id: id } }),
    cherry_pick: merge({ cherry_pick: [{ table: 'orders' }] }),
    fast_forward: merge({ fast_forward: true }),
    undo_merge: merge({ undo: true }),
    revert: send('POST', `${own}/revert`, { revert: { commit_id: '000000-1' } }),
    preview_revert: send('POST', `${own}/repair_script`, { revert: { commit_id: '000000-1' } }),
    limit_wait: merge({ max_wait_ms: 1000 }),
    script_target: script(otherId, id),
    script_source: script(id, otherId),
    shard: send('POST', `${own}/shards`, { key: 'id' }),
    upgrade: send('GET', `${own}/upgrade?pg_version=${upgrade.pg_version}`),
    upgrade_copy: child(upgrade),
    upgrade_past: child({ ...upgrade, parent_lsn: lsn }),
    replicate: setting({ enable_logical_replication: true }),
    preload_cron: setting({ preload_libraries: { enabled_libraries: ['pg_cron'] } }),
    set_default: send('POST', `${own}/set_as_default`),
    protect: send('PATCH', own, { branch: { protected: true } }),
    expire: send('PATCH', own, { branch: { expires_at: tomorrow() } }),
    delete: send('DELETE', own),
    restore: send('POST', `${own}/restore`, { source_branch_id: otherId }),
  };
}
