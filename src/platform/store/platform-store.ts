/** The object store of a platform on one machine. A move (store-move.ts) changes it while the platform runs. */
import { Cleanup } from '../../base/process/cleanup.ts';
import type { StorePlace } from '../../base/store-access.ts';
import type { StoreOwnership } from '../../control/core/store-ownership.ts';
import { MovableStore } from '../../object-store/moving/movable-store.ts';
import { type OwnershipOptions, watchOwnership } from '../../orchestration/storage/ownership-watch.ts';

type WatchOptions = Pick<OwnershipOptions, 'metadata' | 'progress' | 'log'>;

export class PlatformStore {
  /** What a process that starts now must use. */
  place: StorePlace;
  /** Undefined while the platform does not upload continuously. */
  ownership: StoreOwnership | undefined;
  readonly objects: MovableStore;
  readonly #heartbeats: MovableStore;
  readonly #options: WatchOptions;
  readonly #cleanup = new Cleanup();
  readonly #followers: ((place: StorePlace) => Promise<void> | void)[] = [];

  private constructor(place: StorePlace, objects: MovableStore, heartbeats: MovableStore, options: WatchOptions) {
    this.place = place;
    this.objects = objects;
    this.#heartbeats = heartbeats;
    this.#options = options;
  }

  static async open(place: StorePlace, options: WatchOptions, cleanup: Cleanup): Promise<PlatformStore> {
    const [objects, heartbeats] = [await MovableStore.open(place), await MovableStore.open(forHeartbeats(place))];
    const store = new PlatformStore(place, objects, heartbeats, options);
    cleanup.add(() => store.#cleanup.run());
    await store.own();
    return store;
  }

  /** Starts the heartbeat, if the platform uploads continuously and has none yet. */
  async own(): Promise<void> {
    const options = { ...this.#options, ...this.place, store: this.#heartbeats };
    this.ownership ??= await watchOwnership(options, this.#cleanup);
  }

  watch(follower: (place: StorePlace) => Promise<void> | void): void {
    this.#followers.push(follower);
  }

  /** Resolves when all processes follow `place`. */
  async change(place: StorePlace): Promise<void> {
    this.place = place;
    await Promise.all([
      this.objects.follow(place),
      this.#heartbeats.follow(forHeartbeats(place)),
      ...this.#followers.map(async (follower) => follower(place)),
    ]);
  }
}

/** Heartbeats need no key. They are never held, because a recovery takes silence for a lost platform. */
function forHeartbeats({ url, access }: StorePlace): StorePlace {
  return { url, access: { overlayDirectory: access?.overlayDirectory } };
}
