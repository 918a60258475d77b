/** `strata doctor`: reports problems with the platform and how to fix them. */
import { statfs } from 'node:fs/promises';
import type { Command } from 'commander';
import type { DoctorReport, Finding } from '../../api/v2/monitoring.ts';
import { type CliContext, type CommonOptions, openPlatform, platformCommand, show } from '../client/context.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatBytes, formatFields } from '../../base/format.ts';
import type { SelectedPlatform } from '../client/platform.ts';
import { confinementFields, readComputeResources } from './compute-resources.ts';
import { copyFields, readCopies } from './copy-text.ts';
import { probeServices } from './status.ts';
import { listProjects } from '../client/entities.ts';
import { describeVersions, postgresVersions } from './postgres-versions.ts';

/** Minimum free disk space. Below this, writes by Postgres and storage will soon fail. */
const MIN_FREE_BYTES = 1e9;

export function doctorCommand(context: CliContext, setExitCode: (code: number) => void): Command {
  return platformCommand('doctor', 'check metadata against storage and computes, and report problems', 'doctor --fix')
    .option('--fix', 'fix the problems that can be fixed without data loss')
    .action(async (options: CommonOptions & { readonly fix?: boolean }) => {
      const platform = openPlatform(context, options);
      const [{ findings, notes }, copies] = await Promise.all([
        examine(platform, options.fix === true),
        readCopies(platform.api),
      ]);
      if (findings.some((finding) => !finding.is_mended)) setExitCode(1);
      // Ignore a failure to list the projects. If the control plane is not responding, the findings already report
      // that.
      const { api, file } = platform;
      const versions =
        file === undefined ? [] : await postgresVersions(api, file, await listProjects(api).catch(() => []));
      const confinement = (await readComputeResources(api))?.confinement;
      show(context, options, { findings, notes, postgres_versions: versions, confinement, durability: copies }, () =>
        [
          ...(versions.length === 0 ? [] : [describeVersions(versions)]),
          ...confinementFields(confinement).map((field) => field.join(' level ')),
          ...(copies === undefined ? [] : [formatFields(copyFields(copies, context.now()))]),
          ...(findings.length === 0 ? ['no problems found'] : findings.map((finding) => describe(finding))),
          ...(notes ?? []).map((note) => `note: ${note}`),
        ].join('\n'),
      );
    });
}

/**
 * Combines local checks with the control plane's findings. Local findings are reported even if the API request fails.
 */
async function examine(platform: SelectedPlatform, fix: boolean): Promise<DoctorReport> {
  const own = [...(await unresponsiveServices(platform)), ...(await fullDisk(platform))];
  try {
    // A cluster's leader holds requests while it starts, and these findings may be the reason that it cannot finish.
    if (own.length > 0 && platform.file === undefined && (await platform.api.health()) === 'starting') {
      throw new CliError('the platform is starting');
    }
    const report = await platform.api.request(fix ? 'POST /doctor' : 'GET /doctor');
    const unreported = own.filter(({ about }) => !report.findings.some((other) => other.about === about));
    return { ...report, findings: [...unreported, ...report.findings] };
  } catch (error) {
    if (own.length === 0 || !(error instanceof CliError)) throw error;
    const problem = `could not check the metadata: ${error.message}`;
    const next = 'run "strata logs" for details';
    return { findings: [...own, { about: 'platform', problem, next_step: next, is_mended: false }] };
  }
}

function describe({ about, problem, next_step: next, is_mended: isRepaired }: Finding): string {
  return `${about}: ${problem}${isRepaired ? '; fixed' : next === undefined ? '' : `\n  ${next}`}`;
}

async function unresponsiveServices({ api, file }: SelectedPlatform): Promise<Finding[]> {
  if (file === undefined) {
    const { nodes, control_problems: problems = [] } = await api.request('GET /nodes');
    const ofNodes = nodes
      .filter(({ state }) => state !== 'up')
      .map(({ name, address, state }) => ({
        about: name,
        problem: `${state} at ${address}`,
        next_step: 'check its host, and logs/platform.log in its data directory',
        is_mended: false,
      }));
    // Report the control plane's problems here too. A wrong clock can prevent it from starting, and it cannot report
    // its own findings then.
    const ofControl = problems.map(({ problem, next_step }) => ({ about: 'control', problem, next_step }));
    return [...ofControl.map((finding) => ({ ...finding, is_mended: false })), ...ofNodes];
  }
  const services = await probeServices(file);
  return services
    .filter(({ up }) => !up)
    .map(({ name, address }) => ({
      about: name,
      problem: `not responding at ${address}`,
      next_step:
        'the platform restarts it automatically; ' +
        `run "strata logs ${name.replace(' ', '-')}" to see why it stopped`,
      is_mended: false,
    }));
}

async function fullDisk({ dataDirectory }: SelectedPlatform): Promise<Finding[]> {
  if (dataDirectory === undefined) return [];
  const { bavail, bsize } = await statfs(dataDirectory);
  if (bavail * bsize >= MIN_FREE_BYTES) return [];
  return [
    { about: dataDirectory, problem: `only ${formatBytes(bavail * bsize)} of disk space is free`, is_mended: false },
  ];
}
