/** `strata run pageserver`. Each start needs control, which issues its generation. */
import { join } from 'node:path';
import type { NodeRunOptions } from '../../api/cluster-options.ts';
import { generationsOver } from '../../api/generations.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import { addressesOf } from '../../api/safekeeper-set.ts';
import { provideInstallation, reachableInstallation } from '../../compute/process/installation.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { BRIEF_RETRY } from '../../object-store/retry.ts';
import { runPageserver } from '../../pageserver/main.ts';
import { verifyObjectStore } from '../../platform/storage/object-store.ts';
import { secondAddress } from '../link/protocol.ts';
import { type Node, openNode } from './node.ts';
import type { RoleContext, RunningRole } from './role.ts';

/** The service `templates`. initdb runs on this host, because the pageserver imports from a directory. */
export interface TemplateService {
  create(pgVersion: number, adminPassword: string, importTimeline: PageserverClient['importTimeline']): Promise<void>;
}

export async function startPageserver(options: NodeRunOptions, context: RoleContext): Promise<RunningRole> {
  const node = await openNode(options, context);
  const { link, directory, log } = node;
  const { orders } = await node.joined();
  const objectStore = orders.objectStore!;
  if (link.file.objectStore === undefined) {
    await verifyObjectStore(objectStore.url, objectStore.id);
    link.store({ objectStore });
  }
  const pageserver = await runPageserver({
    dataDir: join(directory.path, 'pageserver'),
    host: options.host,
    rpcPort: options.port,
    pagePort: secondAddress('pageserver', options).port,
    safekeepers: addressesOf(link.safekeepers.current),
    identity: link.identity,
    remote: {
      store: await openObjectStore(objectStore.url, { retry: BRIEF_RETRY }),
      generations: generationsOver(link),
      ...(options.cacheBytes === undefined ? {} : { cacheBytes: options.cacheBytes }),
    },
    libraryDirs: [directory.path, directory.runDir],
    log,
  });
  context.cleanup.add(() => pageserver.close());
  const follow = (): void => pageserver.setSafekeepers(addressesOf(link.safekeepers.current));
  context.cleanup.add(link.safekeepers.watch(follow));
  follow(); // They may have changed during the start.
  node.offer({ services: { templates: templateService(node, context) }, metrics: () => pageserver.metrics() });
  return { resting: pageserver.resting };
}

function templateService({ directory: { runDir }, user }: Node, { progress, signal }: RoleContext): TemplateService {
  // A control plane that has restarted asks again, and two runs would share a directory.
  let previous: Promise<unknown> = Promise.resolve();
  return {
    create: (pgVersion, adminPassword, importTimeline) => {
      const created = previous.then(async () => {
        const { importTemplate } = await import('../../platform/storage/template.ts');
        const found = await provideInstallation({ pgVersion }, progress, signal);
        const installation = reachableInstallation(found, user, runDir);
        await importTemplate({ importTimeline }, { installation, user, runDir, adminPassword });
      });
      previous = created.catch(() => {});
      return created;
    },
  };
}
