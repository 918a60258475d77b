/** Connects a starting compute to a base (pgdata/bases.ts). */
import type { StartBasebackup } from '../api/basebackup.ts';
import type { ComputeSpec } from '../api/control.ts';
import { ownTurn } from '../base/concurrency/own-turn.ts';
import type { ComputeEnvironment, ComputeOptions } from './compute-options.ts';
import type { BaseGroup, BaseUse, BaseUser } from './pgdata/bases.ts';
import { type InstanceTarget, relationForksOf, writePageMap } from './pgdata/data-directory.ts';
import type { PageMapHeader } from './pgdata/page-map.ts';

/**
 * Calls `writeDirectory` while the pageserver chooses a base, and then writes the page map. Yields to the event loop
 * between the steps. They are synchronous and slow with many relations, and would delay other clients' connections.
 */
export async function writeSharedInstance(
  options: ComputeOptions,
  { target, basebackup, signal }: { target: InstanceTarget; basebackup: StartBasebackup; signal: AbortSignal },
  writeDirectory: () => void,
): Promise<BaseUse | undefined> {
  await ownTurn();
  const relations = relationForksOf(basebackup);
  const user = userOf(options);
  const attaching = user && options.environment.bases.attach(user, basebackup.lsn, relations, signal);
  try {
    // Yield to the event loop first. That lets the pageserver receive the request to choose a base before this
    // synchronous step begins.
    await ownTurn();
    writeDirectory();
    const shared = (await attaching) ?? { base: undefined, relations };
    await ownTurn();
    writePageMap(target, basebackup.lsn, shared);
    shared.base?.keepFor(target.instanceDir);
    return shared.base;
  } catch (error) {
    (await attaching)?.base?.release();
    throw error;
  }
}

/** Returns the base of a kept cache, if that base still exists. */
export function reattachBase(options: ComputeOptions, { baseId }: PageMapHeader): BaseUse | undefined {
  const user = userOf(options);
  return baseId === undefined || user === undefined ? undefined : options.environment.bases.reattach(user, baseId);
}

/**
 * Returns the directory that has every base which the compute can get, and creates it if necessary. Returns undefined
 * if the compute uses no base, or if the directory cannot be created.
 */
export function basesDirectoryOf({ spec, environment }: ComputeOptions): string | undefined {
  const group = baseGroupOf(spec, environment);
  return group && environment.bases.ensureDirectory(group);
}

/**
 * Returns the group whose bases the compute uses, if any. A compute with a configured cache limit uses no base, because
 * a base's pages would not count towards that limit.
 */
export function baseGroupOf(
  { projectId, sharing }: ComputeSpec,
  { cacheBytes }: Pick<ComputeEnvironment, 'cacheBytes'>,
): BaseGroup | undefined {
  return sharing === undefined || cacheBytes !== undefined ? undefined : { projectId, group: sharing.group };
}

function userOf({ spec, environment }: ComputeOptions): BaseUser | undefined {
  const group = baseGroupOf(spec, environment);
  const { timelineId, hasNoClients } = spec;
  return group && { ...group, timelineId, hasNoClients, pageserver: environment.pageserver };
}
