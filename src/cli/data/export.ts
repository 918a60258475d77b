/**
 * Options and output of `strata export`, which writes a branch as a standard Postgres data directory. The entry point
 * injects the implementation.
 */
import type { Command } from 'commander';
import { refusal } from '../../api/access/branch-rules.ts';
import type { ExportedDirectory } from '../../api/exported-directory.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { formatLsn, type Lsn, parseLsn } from '../../postgres/lsn.ts';
import { type RequestedPoint, parsePoint, POINT_FORMS, timeFields } from '../client/point.ts';
import { type CliContext, openProject, projectCommand, type ProjectOptions, show } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { type ByteProgress, formatBytes, formatFields, subscriptionFields } from '../../base/format.ts';
import { recordLocalRead } from '../client/local-read.ts';
import type { PlatformClient, SelectedPlatform } from '../client/platform.ts';
import { byteProgressPrinter } from '../client/progress.ts';
import type { CommandHelp } from '../client/help.ts';

export type ExportTool = (request: {
  readonly platform: SelectedPlatform;
  readonly timelineId: string;
  readonly pgBuild: string | undefined;
  readonly lsn: Lsn;
  readonly target: string;
  readonly dataChecksums: boolean;
  readonly superuser: string;
  readonly onProgress: (progress: ByteProgress) => void;
  readonly onWarning: (text: string) => void;
}) => Promise<ExportedDirectory>;

interface ExportOptions extends ProjectOptions {
  readonly pgdata: string;
  readonly lsn?: string;
  readonly at?: string;
  readonly shard?: string;
  readonly dataChecksums: boolean;
  readonly superuser: string;
}

const HOME_SHARD = 's1';

const HELP: CommandHelp = {
  notes: `
The exported directory is an independent cluster. Roles keep their passwords.
The superuser (--superuser) has no password: the operating system user that owns
the directory can connect as the superuser over the Unix socket (see pg_hba.conf
and pg_ident.conf). If a role with that name exists, it becomes the superuser.
Unlogged tables are empty, as after a crash.

For an SQL dump, use "strata dump".`,
  examples: [
    'strata export --pgdata /var/lib/postgresql/left',
    "strata export main --pgdata ./yesterday --at 'yesterday 14:00' --data-checksums",
  ],
};

export function exportCommand(context: CliContext, tool: ExportTool): Command {
  return projectCommand('export', 'export a branch as a data directory for a standard Postgres server', HELP)
    .argument('[branch]', 'name or ID of the branch (default: the default branch)')
    .requiredOption('--pgdata <directory>', 'data directory to create; it must be empty or not exist')
    .option('--lsn <lsn>', 'export the state at this LSN (default: now)')
    .option('--at <point>', `export the state at this point: ${POINT_FORMS}`)
    .option('--shard <name>', 'export one shard of a sharded branch, to rescue its rows if "strata dump" cannot run')
    .option('--superuser <name>', 'name of the superuser in the exported cluster', 'postgres')
    .option('--data-checksums', 'enable data checksums in the exported cluster', false)
    .action(async (wanted: string | undefined, options: ExportOptions) => {
      const asked = askedPoint(context, options);
      const query = asked === undefined ? {} : { [asked.kind]: asked.value };
      assertRoleName(options.superuser);
      if (options.pgdata === '') throw new CliError('--pgdata must not be an empty string', 2);
      const { project, ...platform } = await openProject(context, options);
      const branch = await findBranch(platform.api, project, wanted);
      const { shard } = options;
      if (asked === undefined && branch.parent_id !== undefined) await startOnce(platform.api, branch);
      const point = await platform.api.request('GET /projects/:project/branches/:branch/point', {
        ...branchParams(branch),
        query: { ...query, ...(shard !== undefined && { shard }) },
      });
      const trait = branch.refused_operations?.export ?? 'was_sharded';
      if (point.is_sharded === true && shard !== HOME_SHARD) {
        const { message } = refusal('export', trait, `branch ${branch.name}`);
        throw new CliError(`${message}; if that cannot run, export each shard with --shard`);
      }
      await recordLocalRead(context, platform, point.timeline_id, 'export');
      const startedMs = context.now();
      const exported = await tool({
        platform,
        timelineId: point.timeline_id,
        pgBuild: branch.pg_build,
        lsn: parseLsn(point.lsn),
        target: options.pgdata,
        dataChecksums: options.dataChecksums,
        superuser: options.superuser,
        onProgress: byteProgressPrinter(context),
        onWarning: (text) => context.printError(`warning: ${text}`),
      });
      const lsn = formatLsn(parseLsn(point.lsn));
      const value = {
        branch_id: branch.id,
        shard,
        lsn,
        path: exported.path,
        pg_version: exported.pgVersion,
        system_identifier: exported.systemId,
        relation_bytes: exported.relationBytes,
        files: exported.fileCount,
        superuser: options.superuser,
        system_users: exported.systemUsers,
        data_checksums: options.dataChecksums,
        disabled_subscriptions: exported.disabledSubscriptions,
        duration_ms: context.now() - startedMs,
      };
      show(context, options, value, () =>
        formatFields([
          ['branch', `${branch.name}${shard === undefined ? '' : ` (only shard ${shard})`} at ${lsn}`],
          ...timeFields(asked),
          ['directory', exported.path],
          ['Postgres', String(exported.pgVersion)],
          ['size', `${formatBytes(exported.relationBytes)} in ${exported.fileCount} files`],
          [
            'superuser',
            `${options.superuser}, over the Unix socket for system user ${exported.systemUsers.join(' or ')}`,
          ],
          [
            'to start',
            `pg_ctl -D ${exported.path} start  (with Postgres ${exported.pgVersion}, as ${exported.systemUsers[0]})`,
          ],
          ...subscriptionFields(exported.disabledSubscriptions, branch.name),
        ]),
      );
    });
}

/** A branch has its parent's passwords until its first start. An export must also work if that start fails. */
async function startOnce(api: PlatformClient, branch: Branch): Promise<void> {
  const { endpoints } = await api.request('GET /projects/:project/branches/:branch/endpoints', branchParams(branch));
  const unused = endpoints.find((each) => each.type === 'read_write' && each.started_at === undefined);
  if (unused === undefined) return;
  await api
    .request('POST /projects/:project/endpoints/:endpoint/start', { project: branch.project_id, endpoint: unused.id })
    .then(({ operations }) => api.waitFor(operations))
    .catch(() => {});
}

function askedPoint(context: CliContext, { lsn, at }: ExportOptions): RequestedPoint | undefined {
  if (lsn !== undefined && at !== undefined) {
    throw new CliError('--lsn and --at cannot be used together', 2);
  }
  if (at !== undefined) return parsePoint(at, context);
  if (lsn === undefined) return undefined;
  try {
    parseLsn(lsn);
  } catch {
    throw new CliError(`--lsn ${JSON.stringify(lsn)} is not an LSN such as 0/16B3748`, 2);
  }
  return { kind: 'lsn', value: lsn };
}

/** Validates the superuser's name, which is written into pg_hba.conf. */
function assertRoleName(name: string): void {
  if (name !== '' && Buffer.byteLength(name) <= 63 && !/["\u0000-\u001f]/.test(name) && !name.startsWith('pg_')) return;
  const rule =
    'the name must be 1 to 63 bytes long, must not contain double quotes or control characters, ' +
    'and must not begin with pg_';
  throw new CliError(`--superuser ${JSON.stringify(name)} cannot be the name of a superuser: ${rule}`, 2);
}
