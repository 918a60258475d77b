/**
 * Starts the services that run as child processes of the platform. The TypeScript compiler checks the configuration of
 * each against api/process-config.ts.
 */
import { join } from 'node:path';
import type { ProcessConfigs, ProcessRole } from '../../api/process-config.ts';
import type { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { type SharedCpu } from '../../base/process/cpu-affinity.ts';
import type { StorePlace } from '../../base/store-access.ts';
import type { Issuer } from '../../base/trust/issuer.ts';
import { keepFresh } from '../../base/trust/renewal.ts';
import { ChildService, type ChildServiceOptions } from './child-service.ts';

export interface ChildRolesOptions {
  readonly issuer: Issuer;
  readonly logsDir: string;
  readonly processors: SharedCpu | undefined;
  readonly isPlatformStopping: () => boolean;
  readonly log: Logger;
}

interface ChildOptions {
  /** A number that distinguishes several processes of the same role. */
  readonly id?: number;
  /** Called when the first start fails, after which the start is retried. Without this callback, `start` rejects. */
  readonly onFailure?: ((error: StrataError) => void) | undefined;
}

/** Node flags by role, appended to those of bin/strata. */
const NODE_FLAGS: Readonly<Record<ProcessRole, readonly string[]>> = {
  // The pageserver allocates heavily under load, so restore Node's default young generation settings, which bin/strata
  // overrides.
  pageserver: ['--max-semi-space-size=16', '--parallel-scavenge'],
  safekeeper: [],
  proxy: [],
};

export class ChildRoles {
  readonly #options: ChildRolesOptions;
  readonly #starts: Promise<ChildService>[] = [];
  readonly #storageStarts: Promise<ChildService>[] = [];
  readonly #started: ChildService[] = [];

  constructor(options: ChildRolesOptions) {
    this.#options = options;
  }

  /** The child services in the order in which they became ready, including stopped ones. */
  get started(): readonly ChildService[] {
    return this.#started;
  }

  /** Starts a role's process. `config` is called at each start and restart. */
  start<Role extends ProcessRole>(
    role: Role,
    config: () => Omit<ProcessConfigs[Role], 'credentials'>,
    child: ChildOptions = {},
  ): Promise<ChildService> {
    const starting = this.#start(role, config, child);
    this.#starts.push(starting);
    if (role !== 'proxy') this.#storageStarts.push(starting);
    return starting;
  }

  /** Resolves when all storage services follow `place`, including those that are still starting. */
  async followStore(place: StorePlace): Promise<void> {
    await Promise.all(this.#storageStarts.map(async (each) => (await each.catch(() => undefined))?.followStore(place)));
  }

  /** Stops all services in parallel. A process that is still starting is stopped as soon as it is ready. */
  async stop(): Promise<void> {
    await Promise.all(this.#starts.map(async (starting) => (await starting.catch(() => undefined))?.stop()));
  }

  async #start(role: ProcessRole, config: () => object, { id, onFailure }: ChildOptions): Promise<ChildService> {
    const { issuer, logsDir, processors: cpus, isPlatformStopping, log } = this.#options;
    const command = id === undefined ? [role] : [role, String(id)];
    const name = command.join('-');
    let credentials = await issuer.credentials(role);
    const options: ChildServiceOptions = {
      name,
      command,
      config: () => ({ ...config(), credentials }),
      logFile: join(logsDir, `${name}.log`),
      log,
      onStarted: (child) => cpus?.place(child, role === 'safekeeper'),
      nodeFlags: NODE_FLAGS[role],
      isPlatformStopping,
    };
    const service = await (onFailure === undefined
      ? ChildService.start(options)
      : ChildService.startPersistently(options, onFailure));
    this.#started.push(service);
    const renew = async (): Promise<string> => {
      credentials = await issuer.credentials(role);
      if (service.isStopping) stopRenewing();
      else service.renew(credentials);
      return credentials.token;
    };
    const stopRenewing = keepFresh(credentials.token, renew, log);
    return service;
  }
}
