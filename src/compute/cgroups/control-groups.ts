/**
 * Holds computes to their sizes: each Postgres that has one runs in a control group of its own, whose limits can change while it runs. Nothing is made before the first size is asked for; where, and
 * by which files, control-groups-v1.ts and control-groups-v2.ts say.
 *
 * What takes more processor time than its size waits for the next 20 ms; memory above the size is taken from the cache of files first, and nothing is ever killed.
 * Postgres' shared buffers, which cannot change while it runs, fit the smallest size (settings.ts).
 */
import { mkdir } from 'node:fs/promises';
import type { Logger } from '../../base/log.ts';
import { type GroupUsage, moveWithChildren, type Place, remove } from './control-group-place.ts';
import { findContainerV1, findPlaceV1 } from './control-groups-v1.ts';
import { findContainerV2, findPlaceV2 } from './control-groups-v2.ts';

export class ControlGroups {
  readonly #findPlace: () => Promise<Place>;
  readonly #log: Logger;
  #place: Place | undefined;
  readonly #held = new Set<string>();
  #refusal: string | undefined;
  /** Changes come one after the other. */
  #last: Promise<void> = Promise.resolve();

  /** `name`: no other platform of this machine has it. `isInPod`: Kubernetes enforces the sizes, and this class only measures. */
  constructor(name: string, log: Logger, isInPod = false) {
    this.#findPlace = async () =>
      isInPod ? ((await findContainerV1()) ?? findContainerV2()) : ((await findPlaceV1(name)) ?? findPlaceV2(name));
    this.#log = log;
  }

  /** Why sizes hold no compute back; known when the first one was to. */
  get refusal(): string | undefined {
    return this.#refusal;
  }

  /** Puts a postmaster and its children into the group of that name, with that size, or changes the size; undefined: as large as the machine. Resolves to whether it has a group then. */
  async hold(group: string, postmasterPid: number, sizeCu: number | undefined): Promise<boolean> {
    const hold = async (): Promise<void> => {
      if (!this.#held.has(group) && sizeCu === undefined) return;
      this.#place ??= await this.#findPlace();
      const directories = this.#place.directories(group);
      for (const directory of directories) await mkdir(directory, { recursive: true });
      this.#held.add(group);
      await this.#place.limit(group, sizeCu);
      for (const directory of directories) await moveWithChildren(postmasterPid, directory);
      this.#refusal = undefined;
    };
    await this.#next(hold, (reason) => {
      if (reason !== this.#refusal)
        this.#log.warn(
          { reason },
          'compute sizes are not enforced: computes can use all CPU and memory of the machine',
        );
      this.#refusal = reason;
    });
    return this.#held.has(group);
  }

  /** Undefined when there is no such group. */
  async usage(group: string): Promise<GroupUsage | undefined> {
    return this.#held.has(group) ? this.#place?.usage(group) : undefined;
  }

  /** Its Postgres has ended. */
  release(group: string): Promise<void> {
    return this.#next(async () => {
      if (this.#place === undefined || !this.#held.delete(group)) return;
      for (const directory of this.#place.directories(group)) await remove(directory);
    });
  }

  /** All Postgres have ended: leaves everything as it was. */
  close(): Promise<void> {
    return this.#next(async () => {
      const place = this.#place;
      this.#place = undefined;
      await place?.leave();
    });
  }

  #next(work: () => Promise<void>, failed = (reason: string) => this.#notRemoved(reason)): Promise<void> {
    this.#last = this.#last.then(work).catch((error: unknown) => {
      failed(error instanceof Error ? error.message : String(error));
    });
    return this.#last;
  }

  #notRemoved(reason: string): void {
    this.#log.warn({ reason }, 'could not remove a cgroup');
  }
}
