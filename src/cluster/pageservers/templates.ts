/**
 * Creates the template timelines from which a Strata cluster's projects branch. Each attempt imports under a new
 * timeline ID, and the metadata database records the ID that succeeded. A pageserver that finishes an abandoned attempt
 * therefore cannot overwrite a template that is in use.
 */
import { randomBytes } from 'node:crypto';
import { TEMPLATE_ID_PREFIX } from '../../api/cluster/attachments.ts';
import type { BranchPoint } from '../../api/control.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import type { PgBuildName } from '../../api/settings/pg-builds.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { templateTimelineId } from '../../orchestration/storage/template.ts';
import type { ClusterPageservers } from './cluster-pageservers.ts';

/**
 * The RPC service that creates project templates. It runs initdb on a pageserver's host, because the pageserver can
 * import the resulting data directory only from its own disk.
 */
export interface TemplateService {
  /** Returns `pgBuild` if the host has it, or else the build that `create` would use. */
  usableBuild(pgVersion: number, pgBuild: string): Promise<string>;
  create(
    pgVersion: number,
    adminPassword: string,
    importTimeline: PageserverClient['importTimeline'],
    pgBuild?: PgBuildName,
  ): Promise<void>;
}

export interface TemplatesOptions {
  readonly pageservers: ClusterPageservers;
  readonly settings: Settings;
  readonly adminPassword: string;
  readonly progress: (text: string) => void;
}

export async function provideClusterTemplate(
  options: TemplatesOptions,
  pgVersion: number,
  pgBuild: PgBuildName,
): Promise<BranchPoint> {
  const { pageservers, settings, adminPassword, progress } = options;
  const name = `template-${templateTimelineId(pgVersion, pgBuild)}` as const;
  const known = settings.get(name);
  if (known !== undefined) return JSON.parse(known) as BranchPoint;
  const node = pageservers.up()[0]!;
  const service = node.invocations.service<TemplateService>('templates');
  // A template is stored under the build that makes it, so that a build gets its own once the host has it.
  const usable = pgBuild && (await service.usableBuild(pgVersion, pgBuild));
  if (usable !== pgBuild) {
    progress(
      `${node.name} lacks the build ${pgBuild} of Postgres ${pgVersion}, and initializes projects with ${usable}`,
    );
    return provideClusterTemplate(options, pgVersion, usable);
  }
  progress(`initialising Postgres ${pgVersion} on ${node.name} (first use only)`);
  const client = pageservers.clientOf(node);
  const timelineId = `${TEMPLATE_ID_PREFIX}${randomBytes(8).toString('hex')}`;
  await service.create(
    pgVersion,
    adminPassword,
    (request) => client.importTimeline({ ...request, timelineId }),
    pgBuild,
  );
  const template = { timelineId, lsn: (await client.timelineStatus(timelineId)).lastRecordLsn };
  settings.set(name, JSON.stringify(template));
  return template;
}
