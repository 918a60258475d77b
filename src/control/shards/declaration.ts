/** Makes a branch sharded, with its home shard as the only one, and makes it unsharded again. */
import type { Declaration } from '../../api/shards/layout.ts';
import { JOB_SCHEDULER } from '../../api/settings/preload-libraries.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { ALL_BUCKETS } from '../../sharding/buckets.ts';
import { recordAhead } from '../core/record-ahead.ts';
import { preloadsScheduler } from '../endpoints/compute-specs.ts';
import { hasLogicalReplication } from '../endpoints/logical-replication.ts';
import {
  currentLayout,
  HOME_SHARD,
  insertLayout,
  lastLayout,
  type Layout,
  nextLayout,
  type ShardLsns,
} from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { rejectReplaced, type ShardParts } from './shard-parts.ts';

export async function initShards(
  parts: ShardParts,
  home: BranchRow,
  database: string,
  declaration: Declaration,
): Promise<void> {
  const { context, catalog, endpoints } = parts;
  const { metadata, computes, computeShards, now } = context;
  const current = currentLayout(metadata, home);
  if (current !== undefined) rejectRedeclaration(home, current, database);
  rejectUnsupported(parts, home);
  const oid = await endpoints.lifecycle.withAwakeCompute(home, async ({ id }) => {
    await endpoints.catalogSync.look(home.id);
    catalog.database(home.id, database);
    const [subscription] = (await computes.activity(id)).subscriptionNames;
    if (subscription === undefined) return computeShards.install(id, database, declaration);
    const reason = `subscription ${subscription} is enabled`;
    const message = `cannot shard branch ${home.name} because ${reason}: disable or drop it first`;
    throw new StrataError('conflict', message);
  });
  if (current !== undefined) return skipUsedNumbers(parts, home, database);
  await storeStopped(parts, home, (switchLsns, lastCommitUs) => {
    rejectUnsupported(parts, home);
    const none = { timelineId: home.timeline_id, version: 0, sinceUs: 0, sourceTimelineId: null, nextNumber: 2 };
    const own = { database: { name: database, oid }, shards: [{ name: HOME_SHARD, branchId: null, ...ALL_BUCKETS }] };
    // The layout must not begin before the installation, whose timestamp is on the compute's clock.
    const change = { ...own, switchLsns, sinceUs: lastCommitUs };
    return nextLayout(lastLayout(metadata, home.timeline_id) ?? { ...none, ...own }, now(), change);
  });
  // The computes have restarted as shards, so install the declaration of the sharded tables again. Clients may have
  // changed the schema after the first installation, before the computes stopped.
  await endpoints.lifecycle
    .withAwakeCompute(home, ({ id }) => computeShards.install(id, database, declaration))
    .catch((error: unknown) => {
      const { code, message } = toStrataError(error);
      const nextStep = 'run "strata shards init" again, or "strata shards remove"';
      throw new StrataError(code, `branch ${home.name} is sharded, but not ready: ${message}; ${nextStep}`, {
        cause: error,
      });
    });
  await skipUsedNumbers(parts, home, database);
}

/**
 * Makes the branch unsharded: first in the metadata, then in the user's database. It can be repeated, because the
 * platform may have stopped between the two steps.
 */
export async function removeShards(parts: ShardParts, home: BranchRow): Promise<void> {
  const { metadata, computeShards, now } = parts.context;
  const layout = lastLayout(metadata, home.timeline_id);
  if (layout === undefined) throw new StrataError('conflict', `branch ${home.name} is not sharded`);
  rejectSeveralShards(home, layout, 'remove the sharding of');
  if (layout.shards.length > 0) {
    await storeStopped(parts, home, (switchLsns) => nextLayout(layout, now(), { shards: [], switchLsns }));
  }
  await parts.endpoints.lifecycle.withAwakeCompute(home, ({ id }) => computeShards.uninstall(id, layout.database.name));
}

/**
 * Advances the next shard number past those whose block of sequence values is already in use, so that new shards do not
 * generate existing IDs. Such IDs can come from the dump of another sharded branch.
 */
async function skipUsedNumbers(parts: ShardParts, home: BranchRow, database: string): Promise<void> {
  const { metadata, computeShards, now } = parts.context;
  const nextNumber = await parts.endpoints.lifecycle.withAwakeCompute(home, ({ id }) =>
    computeShards.firstFreeNumber(id, database),
  );
  const layout = currentLayout(metadata, home)!;
  if (nextNumber <= layout.nextNumber) return;
  await storeStopped(parts, home, (switchLsns) => nextLayout(layout, now(), { nextNumber, switchLsns }));
}

/**
 * Stops the branch's computes and stores the shard layout, because a compute learns whether it is a shard only when it
 * starts.
 */
async function storeStopped(
  parts: ShardParts,
  home: BranchRow,
  layout: (switchLsns: ShardLsns, lastCommitUs: number) => Layout,
): Promise<void> {
  const { metadata, storage } = parts.context;
  let [lsn, lastCommitUs] = [0, 0];
  const endWrites = async (): Promise<void> => {
    await storage.endWrites(home.timeline_id);
    lsn = await storage.headLsn(home.timeline_id);
    lastCommitUs = (await storage.timestampOfLsn(home.timeline_id, lsn)) ?? 0;
  };
  const store = (): void => {
    rejectReplaced(parts, home);
    insertLayout(metadata, layout({ [HOME_SHARD]: lsn }, lastCommitUs));
  };
  await parts.context.operations.locks.hold('layout', { branchId: home.id }, () =>
    parts.endpoints.lifecycle.changeStopped([home.id], () => metadata.transaction(store), endWrites),
  );
  await recordAhead(storage);
}

function rejectRedeclaration(home: BranchRow, layout: Layout, database: string): void {
  rejectSeveralShards(home, layout, 'replace the declaration of');
  if (layout.database.name === database) return;
  const message =
    `branch ${home.name} already has the sharded database ${layout.database.name}, and can have only one: ` +
    'run "strata shards remove" first';
  throw new StrataError('conflict', message);
}

function rejectSeveralShards(home: BranchRow, { shards }: Layout, action: string): void {
  if (shards.length <= 1) return;
  const message =
    `cannot ${action} branch ${home.name} because it has ${shards.length} shards: ` +
    'run "strata shards undo" until one is left';
  throw new StrataError('conflict', message);
}

function rejectUnsupported({ context: { metadata } }: ShardParts, home: BranchRow): void {
  const reject = (reason: string): never => {
    throw new StrataError('conflict', `cannot shard branch ${home.name} because ${reason}`);
  };
  const project = metadata.byId('projects', home.project_id)!;
  if (hasLogicalReplication(project)) {
    reject('its project has logical replication enabled: copy the database into a project without it');
  }
  if (preloadsScheduler(project)) {
    reject(`its project preloads ${JOB_SCHEDULER}: remove it with "strata projects update --preload"`);
  }
}
