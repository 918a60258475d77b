/**
 * Holds the object store clients of a pageserver in a multi-host cluster. There is one for each project that is
 * attached to the pageserver. Each client names its objects with the generation of that attachment.
 */
import { type Attachment, notAttached, TEMPLATE_TENANT_ID } from '../../api/cluster/attachments.ts';
import { combinedStatus } from '../../api/pageserver.ts';
import { Remote, type RemoteOptions, type Remotes, Transfers } from '../remote/remote.ts';

type Options = Pick<RemoteOptions, 'store' | 'generations' | 'generation' | 'log'>;

export class TenantRemotes implements Remotes {
  onDamage: Remote['onDamage'];
  readonly #options: Options;
  readonly #transfers = new Transfers();
  readonly #remotes = new Map<string, Remote>();

  /**
   * `options.generation` is the generation number of this pageserver process. It is used only to upload the template
   * timelines that this process imports. Each project's uploads use the generation of that project's attachment
   * instead.
   */
  constructor(options: Options) {
    this.#options = options;
    // The uploads of template timelines skip the check that this pageserver's generation is the latest. A template
    // never changes, so the index file that any pageserver uploaded for it is valid.
    this.#add(TEMPLATE_TENANT_ID, { ...options, since: 0, generations: { isLatest: async () => true } });
  }

  get status(): Remotes['status'] {
    return combinedStatus(this.all().map(({ status }) => status))!;
  }

  all(): Remote[] {
    return [...this.#remotes.values()];
  }

  of({ tenantId, isDetached }: Parameters<Remotes['of']>[0]): Remote {
    const remote = isDetached === true ? undefined : this.#remotes.get(tenantId);
    if (remote === undefined) throw notAttached();
    return remote;
  }

  open({ tenantId, generation }: Attachment, mayDelete: RemoteOptions['mayDelete']): Remote {
    const log = this.#options.log.child({ tenantId });
    const generations = { isLatest: (asked: number) => this.#options.generations.isLatest(asked, tenantId) };
    return this.#add(tenantId, { ...this.#options, generations, generation, since: generation, mayDelete, log });
  }

  async close(tenantId: string): Promise<void> {
    const remote = this.#remotes.get(tenantId);
    this.#remotes.delete(tenantId);
    await remote?.close();
  }

  #add(tenantId: string, options: RemoteOptions): Remote {
    const remote = new Remote({ ...options, transfers: this.#transfers });
    remote.onDamage = (damage) => this.onDamage?.(damage);
    this.#remotes.set(tenantId, remote);
    return remote;
  }
}
