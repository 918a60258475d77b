/** `strata run pageserver`. Every start needs the control plane, which attaches the projects. */
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import pLimit from 'p-limit';
import type { NodeRunOptions } from '../../api/cluster-options.ts';
import { type Generations, generationsOver } from '../../api/generations.ts';
import { addressesOf } from '../../api/safekeeper-set.ts';
import { toStrataError } from '../../base/errors.ts';
import { reachableInstallation, supportedVersion } from '../../compute/process/installation.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { BRIEF_RETRY } from '../../object-store/retry.ts';
import { runPageserver } from '../../pageserver/main.ts';
import { verifyObjectStore } from '../../orchestration/storage/object-store.ts';
import { DEFAULT_STORE_ACCESS, SAFEKEEPER_COUNT, secondAddress } from '../link/protocol.ts';
import type { TemplateService } from '../pageservers/templates.ts';
import { scrubService } from '../tools/scrub-service.ts';
import { uploadService } from '../tools/upload-service.ts';
import { walProbe } from './node-probes.ts';
import { type Node, openNode } from './node.ts';
import type { RoleContext, RunningRole } from './role.ts';

/** Time allowed for moving projects away at shutdown. Any projects left afterwards fail over. */
const DRAIN_TIMEOUT_MS = 60_000;
const RETRY_MS = 500;

export async function startPageserver(options: NodeRunOptions, context: RoleContext): Promise<RunningRole> {
  const node = await openNode(options, context);
  const { link, directory, log } = node;
  const { orders } = await node.joined();
  const objectStore = orders.objectStore!;
  if (link.file.objectStore === undefined) {
    await verifyObjectStore(objectStore.url, objectStore.id);
    link.store({ objectStore });
  }
  const safekeepers = () => link.safekeeperGroups.flatMap(({ current }) => addressesOf(current));
  const { access = DEFAULT_STORE_ACCESS } = objectStore;
  const store = await openObjectStore(objectStore.url, { retry: BRIEF_RETRY, access });
  const dataDir = join(directory.path, 'pageserver');
  const pageserver = await runPageserver({
    dataDir,
    host: options.listenHost,
    rpcPort: options.port,
    pagePort: secondAddress('pageserver', options).port,
    safekeepers: safekeepers(),
    cluster: {
      safekeeperGroupSize: SAFEKEEPER_COUNT,
    },
    identity: link.identity,
    remote: {
      store,
      generations: patientGenerations(generationsOver(link), context.signal),
      ...(options.cacheBytes === undefined ? {} : { cacheBytes: options.cacheBytes }),
    },
    libraryDirs: [directory.path, directory.runDir],
    log,
  });
  context.cleanup.add(() => pageserver.close());
  const follow = (): void => pageserver.setSafekeepers(safekeepers());
  link.on('safekeepers', follow);
  follow(); // Apply any change to the safekeeper groups that arrived during startup.
  const services = {
    tenants: pageserver.tenants!,
    templates: templateService(node, context),
    scrub: scrubService(directory.path, store, link.identity),
    uploads: uploadService(join(directory.path, 'uploads')),
  };
  const ingest = walProbe(pageserver.positionsBehind, (id) => `it receives none of the new WAL of timeline ${id}`);
  node.offer({ services, workDir: dataDir, probes: [ingest], metrics: () => pageserver.metrics() });
  context.cleanup.add(async () => {
    await link.connection
      ?.call('drain', {}, { timeoutMs: DRAIN_TIMEOUT_MS })
      .catch((error: unknown) => log.warn({ err: error }, 'could not move all projects to other pageservers'));
    link.withdraw();
  });
  return { resting: pageserver.resting, isReady: () => link.isAnnounced };
}

/** Lets the start outlast a change of leader. Asking again is safe, because it only skips a generation. */
function patientGenerations(generations: Generations, signal: AbortSignal): Generations {
  const next = async (above: number): Promise<number> => {
    for (; ; await sleep(RETRY_MS, undefined, { signal })) {
      try {
        return await generations.next(above);
      } catch (error) {
        if (toStrataError(error).code !== 'unavailable') throw error;
      }
    }
  };
  return { ...generations, next };
}

function templateService({ directory: { runDir }, user }: Node, { progress, signal }: RoleContext): TemplateService {
  // Serialize template creation: a restarted control plane repeats its request, and two concurrent runs would share a
  // directory.
  const mutex = pLimit(1);
  return {
    usableBuild: async (pgVersion, pgBuild) => {
      const { fallbackOrigin, locateBuild } = await import('../../compute/process/builds.ts');
      return locateBuild(supportedVersion(pgVersion), pgBuild)?.build ?? fallbackOrigin();
    },
    create: (pgVersion, adminPassword, importTimeline, pgBuild) =>
      mutex(async () => {
        const { importTemplate } = await import('../../orchestration/storage/template.ts');
        const { provideBuildOrFallback } = await import('../../compute/process/builds.ts');
        const found = await provideBuildOrFallback(pgVersion, pgBuild, progress, signal);
        const installation = reachableInstallation(found, user, runDir);
        const { optionalLauncher } = await import('../../compute/confinement/confinement.ts');
        const launcher = await optionalLauncher(installation, { user, runDir }, progress);
        await importTemplate({ importTimeline }, { installation, user, runDir, adminPassword, launcher });
      }),
  };
}
