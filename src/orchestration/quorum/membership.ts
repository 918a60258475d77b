/**
 * The members of a group of safekeepers, and the membership change in progress. The metadata database holds the
 * configuration, and assigns its versions by compare-and-set. Subclasses provide the safekeepers: processes on one
 * machine, or nodes of a cluster.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { PageserverClient } from '../../api/pageserver.ts';
import { ChangingSafekeepers } from '../../api/safekeeper-set.ts';
import type { SafekeeperList } from '../../api/v2/safekeepers.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { abandonedConfiguration, type Configuration, jointConfiguration } from '../../consensus/configuration.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { type ChangeWorld, finishChange } from './membership-change.ts';
import { listSafekeepers } from './safekeeper-listing.ts';

export interface MembershipOptions extends Pick<ChangeWorld, 'token' | 'log'> {
  readonly settings: Settings;
  readonly pageserver: Pick<PageserverClient, 'timelineIdentity'>;
}

const RETRY_MS = 2_000;

export abstract class Membership extends ChangingSafekeepers {
  readonly #options: MembershipOptions;
  readonly #closing = new AbortController();
  #run: { readonly aborter: AbortController; readonly ended: Promise<void> } | undefined;
  #progress: { readonly done: number; readonly total: number } | undefined;
  #lastError: string | undefined;

  constructor(options: MembershipOptions) {
    const configuration = options.settings.safekeepers;
    if (configuration === undefined) throw new StrataError('internal', 'the safekeeper configuration is missing');
    super({ configuration, addresses: new Map() });
    this.#options = options;
  }

  /** Resumes a membership change that a crash interrupted, if there is one. Does not wait for it. */
  resume(): void {
    if (this.current.configuration.newMembers !== undefined) this.#startRun();
  }

  async list(): Promise<SafekeeperList> {
    const { newMembers } = this.current.configuration;
    return {
      ...(await listSafekeepers(this.current, this.#options.token)),
      ...(newMembers === undefined
        ? {}
        : {
            change: {
              members: newMembers,
              moved_timelines: this.#progress?.done ?? 0,
              timeline_count: this.#progress?.total ?? 0,
              ...(this.#lastError === undefined ? {} : { last_error: this.#lastError }),
            },
          }),
    };
  }

  /**
   * Cancels the membership change in progress and returns to the previous safekeepers. Throws `conflict` if there is no
   * change.
   */
  async cancel(): Promise<void> {
    this.#run?.aborter.abort(new StrataError('conflict', 'the change was cancelled'));
    await this.#run?.ended;
    const { configuration } = this.current;
    const isCancelled =
      configuration.newMembers !== undefined &&
      this.replace(configuration.version, abandonedConfiguration(configuration));
    if (!isCancelled) throw new StrataError('conflict', 'no safekeeper membership change is in progress');
    this.#options.log.warn({ members: configuration.members }, 'safekeeper membership change cancelled');
    await this.dismissNonMembers();
  }

  /** Resolves once no membership change is in progress. Rejects if the change cannot proceed at the moment. */
  async changed(): Promise<void> {
    await this.#run?.ended;
    if (this.current.configuration.newMembers !== undefined)
      throw new StrataError('unavailable', this.#lastError ?? 'could not change the safekeeper membership');
  }

  async close(): Promise<void> {
    this.#closing.abort(new StrataError('unavailable', 'the platform is stopping'));
    await this.#run?.ended;
  }

  /** Replaces the configuration by compare-and-set. All configuration changes go through this method. */
  replace(expectedVersion: number, next: Configuration): boolean {
    if (!this.#options.settings.replaceSafekeepers(expectedVersion, next)) return false;
    this.publish({ ...this.current, configuration: next });
    return true;
  }

  /** Called after a membership change has ended, to shut down the safekeepers that are no longer members. */
  protected async dismissNonMembers(): Promise<void> {}

  /** Starts a membership change to the safekeepers `target`. `from` must not be a joint configuration. */
  protected begin(from: Configuration, target: readonly number[]): void {
    if (!this.replace(from.version, jointConfiguration(from, target))) {
      throw new StrataError('conflict', 'the safekeeper configuration was changed concurrently');
    }
    this.#options.log.info({ from: from.members, to: target }, 'safekeeper membership change started');
    this.#startRun();
  }

  /**
   * Throws `conflict` if a safekeeper membership change is in progress. A subclass passes `isPreparing` while it is
   * preparing a change, which also counts as in progress.
   */
  protected assertStable(isPreparing = false): void {
    if (!isPreparing && this.#run === undefined && this.current.configuration.newMembers === undefined) return;
    throw new StrataError(
      'conflict',
      'a safekeeper membership change is in progress: wait until "strata safekeepers" shows none, or cancel it ' +
        'with "strata safekeepers cancel"',
    );
  }

  protected assertMembers(ids: readonly number[]): void {
    const { members } = this.current.configuration;
    const unknown = ids.find((nodeId) => !members.includes(nodeId));
    if (unknown === undefined) return;
    throw new StrataError('bad-request', `there is no safekeeper ${unknown} (safekeepers: ${members.join(', ')})`);
  }

  #startRun(): void {
    this.#progress = undefined;
    this.#lastError = undefined;
    const aborter = new AbortController();
    const signal = AbortSignal.any([aborter.signal, this.#closing.signal]);
    const ended = this.#finish(signal).finally(() => (this.#run = undefined));
    this.#run = { aborter, ended };
  }

  /** Drives the membership change to completion. Never rejects. */
  async #finish(signal: AbortSignal): Promise<void> {
    const { log, token, pageserver } = this.#options;
    const world: ChangeWorld = {
      directory: this,
      replace: (expectedVersion, next) => this.replace(expectedVersion, next),
      settledVersion: (timelineId) => this.settledVersions.get(timelineId) ?? 0,
      identityOf: (timelineId) => pageserver.timelineIdentity(timelineId).catch(unlessNotFound),
      token,
      log,
      progress: (done, total) => (this.#progress = { done, total }),
    };
    while (!signal.aborted) {
      try {
        await finishChange(world, signal);
        this.#lastError = undefined;
        await this.dismissNonMembers();
        log.info({ members: this.current.configuration.members }, 'safekeeper membership change completed');
        return;
      } catch (error) {
        if (signal.aborted) return;
        this.#lastError = toStrataError(error).message;
        log.warn({ err: error }, 'the safekeeper membership change cannot continue yet');
        await sleep(RETRY_MS, undefined, { signal }).catch(() => {});
      }
    }
  }
}

function unlessNotFound(error: unknown): undefined {
  if (toStrataError(error).code !== 'not-found') throw error;
}
