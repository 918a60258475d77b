/**
 * Decides which platform owns an object store (docs/internals/recovery/ownership.md). The first owner has epoch 0, and
 * each recovery claims the next one. Epochs have 8 hex digits.
 *
 *   owners/<epoch>              the claim, which ends the previous epoch
 *   owners/<epoch>-<random>     one for each recovery that has tried to get the epoch
 *   owners/<epoch>.from-<hex>   the lowest pageserver generation of the epoch's indexes; absent before 0.20.0
 *   owners/<epoch>.heartbeat…   a series of objects (object-series.ts), which grows while the owner runs
 *
 * Each object contains `strata-owner 1\n`. A heartbeat continues with `running\n` or `stopped\n`, and then with the
 * name of the owner's newest metadata object and `\n`, if there is one. They are never encrypted.
 */
import { randomBytes } from 'node:crypto';
import { StrataError } from '../base/errors.ts';
import { tunable } from '../base/process/tunable.ts';
import { ObjectSeries } from './object-series.ts';
import { type CallOptions, isObjectError, listAll, type ObjectStore } from './object-store.ts';

export const OWNERS_PREFIX = 'owners/';
export const HEARTBEAT_INTERVAL_MS = tunable('OWNER_HEARTBEAT_MS', 10_000);

export interface Heartbeat {
  readonly epoch: number;
  /** Changes with each heartbeat. */
  readonly mark: string;
  readonly isStopped: boolean;
  /** The store had this metadata object. It has lost metadata unless it has this one or a later one. */
  readonly lastMetadata: string | undefined;
}

const CONTENT = Buffer.from('strata-owner 1\n');
const HEARTBEAT = /^strata-owner 1\n(running|stopped)\n(?:(metadata\/[0-9a-f-]+)\n)?$/;
const NAME = /^owners\/([0-9a-f]{8})(?:(\.heartbeat)(?:\.[0-9a-f]+)?|-[0-9a-f]+)?$/;
const FIRST_GENERATION = /^owners\/([0-9a-f]{8})\.from-([0-9a-f]{8})$/;

/**
 * Takes the store from its owner, and returns the new epoch. `store` must have been opened without an epoch.
 *
 * It needs no conditional put: each contender writes its own object before it lists them, so at most one sees no other.
 */
export async function claimOwnership(store: ObjectStore): Promise<number> {
  const epoch = (await latestEpoch(store)) + 1;
  const claim = claimName(epoch);
  const own = `${claim}-${randomBytes(16).toString('hex')}`;
  await store.put(claim, CONTENT);
  await store.put(own, CONTENT);
  const { objects } = await store.list(`${claim}-`);
  if (objects.length === 1 && objects[0]!.name === own) return epoch;
  throw new StrataError(
    'conflict',
    `another recovery from ${store.description} began at the same time: make sure that only one runs, and try again`,
  );
}

/** Writes the claims up to `epoch` that a refilled or restored store lacks, so that earlier owners stay replaced. */
export async function restoreClaims(store: ObjectStore, epoch: number, options?: CallOptions): Promise<void> {
  for (let earlier = 0; earlier < epoch; earlier++) {
    const isEnded = (await replacedAtMs(store, earlier, options)) !== undefined;
    if (!isEnded) await store.put(claimName(earlier + 1), CONTENT, options);
  }
}

/** Call it before the owner of `epoch` writes an index. No earlier owner can reach `generation`. */
export function writeFirstGeneration(store: ObjectStore, epoch: number, generation: number): Promise<void> {
  return store.put(`${claimName(epoch)}.from-${epochToHex(generation)}`, CONTENT);
}

/** Returns the first pageserver generation of each epoch that has recorded one. */
export async function firstGenerations(store: ObjectStore, options?: CallOptions): Promise<Map<number, number>> {
  const generations = new Map<number, number>();
  for await (const { name } of listAll(store, OWNERS_PREFIX, options)) {
    const match = FIRST_GENERATION.exec(name);
    if (match) generations.set(Number.parseInt(match[1]!, 16), Number.parseInt(match[2]!, 16));
  }
  return generations;
}

export async function latestEpoch(store: Pick<ObjectStore, 'list'>): Promise<number> {
  return Math.max(0, ...(await listOwners(store)).map(({ epoch }) => epoch));
}

/** Returns the heartbeat of the latest epoch that has one. A corrupt heartbeat counts as that of a running owner. */
export async function lastHeartbeat(store: ObjectStore): Promise<Heartbeat | undefined> {
  const objects = (await listOwners(store)).filter(({ isHeartbeat }) => isHeartbeat);
  const epoch = objects.at(-1)?.epoch;
  if (epoch === undefined) return undefined;
  // During an upgrade, either release may have written last.
  const found = (await heartbeatsOf(store, epoch).read()).map((bytes) => HEARTBEAT.exec(String(bytes)) ?? []);
  return {
    epoch,
    mark: objects.map(({ name, modifiedMs }) => `${name} ${modifiedMs}`).join(),
    isStopped: found.length > 0 && found.every(([, state]) => state === 'stopped'),
    lastMetadata: found
      .flatMap(([, , name]) => name ?? [])
      .sort()
      .at(-1),
  };
}

export function heartbeatsOf(store: ObjectStore, epoch: number): ObjectSeries {
  return new ObjectSeries(store, `${claimName(epoch)}.heartbeat`);
}

export function writeHeartbeat(
  heartbeats: ObjectSeries,
  state: 'running' | 'stopped',
  { lastMetadata, ...options }: CallOptions & Partial<Pick<Heartbeat, 'lastMetadata'>> = {},
): Promise<void> {
  const lines = lastMetadata === undefined ? `${state}\n` : `${state}\n${lastMetadata}\n`;
  return heartbeats.write(Buffer.concat([CONTENT, Buffer.from(lines)]), options);
}

/** Returns when a recovery ended `epoch`, on the store's clock. Returns undefined if none has. */
export async function replacedAtMs(store: ObjectStore, epoch: number, options?: CallOptions) {
  try {
    return (await store.head(claimName(epoch + 1), options)).modifiedMs;
  } catch (error) {
    if (isObjectError(error, 'not-found')) return undefined;
    throw error;
  }
}

/** Formats an epoch, or a counter within one, so that object names sort by it. */
export function epochToHex(epoch: number): string {
  return epoch.toString(16).padStart(8, '0');
}

function claimName(epoch: number): string {
  return OWNERS_PREFIX + epochToHex(epoch);
}

async function listOwners(store: Pick<ObjectStore, 'list'>) {
  const found = [];
  for await (const object of listAll(store, OWNERS_PREFIX)) {
    const match = NAME.exec(object.name);
    if (match) found.push({ ...object, epoch: Number.parseInt(match[1]!, 16), isHeartbeat: match[2] === '.heartbeat' });
  }
  return found;
}
