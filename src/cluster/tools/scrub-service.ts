/** The pageserver's RPC service `scrub`, which checks the layers and pages of one project. */
import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { Attachment } from '../../api/cluster/attachments.ts';
import { type RelayedCall, relayedPageserver } from '../../api/cluster/storage-tools.ts';
import type { SafekeeperAddress } from '../../api/safekeeper.ts';
import type { ScrubReport, ScrubRequest } from '../../api/scrub.ts';
import type { TokenHolder } from '../../base/trust/credentials.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';

export interface ProjectScrub extends Omit<ScrubRequest, 'onProgress'>, Attachment {
  /** The IDs of the project's timelines. */
  readonly known: ReadonlySet<string>;
  /** Returns the safekeeper addresses of a timeline, and a token that can read only that timeline. */
  readonly walAccess: (timelineId: string) => Promise<{ addresses: SafekeeperAddress[]; token: string }>;
  /**
   * Sends a call from the pageserver that runs the scrub through the control plane. Only the control plane is allowed
   * to request flushes and repairs.
   */
  readonly call: RelayedCall;
  readonly confirmDeletion: () => Promise<void>;
  readonly onProgress: (text: string) => Promise<void>;
}

export interface ScrubService {
  run(job: ProjectScrub): Promise<ScrubReport>;
}

export function scrubService(dataDirectory: string, store: ObjectStore, identity: TokenHolder): ScrubService {
  const scratchDirectory = join(dataDirectory, 'scrub');
  rmSync(scratchDirectory, { recursive: true, force: true });
  return {
    run: async ({ generation, call, walAccess, onProgress, ...job }) => {
      const { scrubPageserver } = await import('../../orchestration/admin/scrub.ts');
      mkdirSync(scratchDirectory, { recursive: true, mode: 0o700 });
      return scrubPageserver({
        ...job,
        directory: join(dataDirectory, 'pageserver', 'timelines'),
        scratchDirectory,
        store,
        generation: { generation, since: generation },
        pageserver: relayedPageserver(call),
        safekeepersOf: async (timelineId) => {
          const { addresses, token } = await walAccess(timelineId);
          return addresses.map((address) => ({ address, token: { token, roots: identity.roots } }));
        },
        onProgress: (text) => void onProgress(text).catch(() => {}),
      });
    },
  };
}
