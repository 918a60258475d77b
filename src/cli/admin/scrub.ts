/**
 * Options and output of `strata scrub`, which checks stored data for corruption. The entry point injects the
 * implementation.
 */
import { randomInt } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import type { Command } from 'commander';
import type { Finding, ScrubReport, ScrubRequest } from '../../api/scrub.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { type CliContext, openPlatform, projectCommand, type ProjectOptions, show } from '../client/context.ts';
import { currentProject } from '../client/current-project.ts';
import { findBranch, listBranches, listProjects } from '../client/entities.ts';
import { formatBytes, formatCount, formatFields } from '../../base/format.ts';
import { wholeNumber } from '../client/numbers.ts';
import type { SelectedPlatform } from '../client/platform.ts';
import { catchSignals, throttledPrinter } from '../client/progress.ts';
import type { CommandHelp } from '../client/help.ts';

export type ScrubTool = (request: ScrubRequest & { readonly platform: SelectedPlatform }) => Promise<ScrubReport>;

interface ScrubOptions extends ProjectOptions {
  readonly branch?: string;
  readonly sample: number;
  readonly seed?: number;
  readonly walMb: number;
  readonly deleteOrphans: boolean;
  readonly repair: boolean;
}

const SAMPLE = 200;
const WAL_MB = 256;
const SEED_MAX = 2 ** 31;
const ORPHANS_SHOWN = 20;

const HELP: CommandHelp = {
  notes: `
Scrub reads every layer that an index refers to, on the local disk and in the
object store. It verifies the checksum of each block and the consistency of the
layers, and it checks all offloaded WAL. It then rebuilds a sample of the pages
of each branch from WAL alone, along with the transaction status, filenode maps
and fork sizes, and compares them with the layers. Scrub runs at low priority
alongside the platform and bypasses its caches.

The exit code is 1 if anything is corrupt, missing or different. Orphans
(objects that no index refers to) are not errors, but they use space.

A corrupt local layer is also repaired automatically when it is next read. With
--repair, scrub repairs it immediately and uploads objects that the object store
has lost.`,
  examples: [
    'strata scrub',
    'strata scrub --branch main --sample 1000 --seed 42',
    'strata scrub --repair --delete-orphans',
  ],
};

export function scrubCommand(context: CliContext, tool: ScrubTool, setExitCode: (code: number) => void): Command {
  return projectCommand('scrub', 'check stored layers, WAL and a sample of pages for corruption', HELP)
    .option(
      '--branch <branch>',
      'check only the branch with this name or ID; add --project if there are several projects',
    )
    .option(
      '--sample <count>',
      'number of pages per branch to rebuild from WAL and compare; 0 skips this check',
      wholeNumber(0),
      SAMPLE,
    )
    .option(
      '--seed <number>',
      'random seed for the sample; the same seed selects the same pages (default: random)',
      wholeNumber(0),
    )
    .option('--wal-mb <megabytes>', 'maximum amount of WAL to replay per branch', wholeNumber(0), WAL_MB)
    .option('--delete-orphans', 'delete objects that no index refers to', false)
    .option('--repair', 'repair corrupt layers and objects now, from another copy or from WAL', false)
    .action(async (options: ScrubOptions) => {
      const platform = openPlatform(context, options);
      const branches = await branchesToScrub(context, platform, options);
      const isPartial = options.branch !== undefined || options.project !== undefined;
      using interrupted = catchSignals(['SIGINT']);
      const report = await tool({
        platform,
        timelineIds: isPartial ? branches.map(({ timelineId }) => timelineId) : undefined,
        branches,
        sample: options.sample,
        seed: options.seed ?? randomInt(SEED_MAX),
        walBytes: options.walMb * 1_000_000,
        deleteOrphans: options.deleteOrphans,
        repair: options.repair,
        onProgress: throttledPrinter<string>(context, (text) => text),
        signal: interrupted.signal,
      });
      show(context, options, toJson(report), () => toText(report));
      if (countUnrepaired(report) > 0) setExitCode(1);
      for (const advice of adviceFor(report, options)) context.printError(advice);
    });
}

async function branchesToScrub(
  context: CliContext,
  { api }: SelectedPlatform,
  options: ScrubOptions,
): Promise<{ name: string; timelineId: string }[]> {
  const projects =
    options.branch === undefined && options.project === undefined
      ? await listProjects(api)
      : [(await currentProject(context, api, options.project)).project];
  const found = [];
  for (const project of projects) {
    const wanted =
      options.branch === undefined
        ? await listBranches(api, project)
        : [await findBranch(api, project, options.branch)];
    for (const branch of wanted) {
      const name = projects.length > 1 ? `${project.name}/${branch.name}` : branch.name;
      found.push({ name, timelineId: branch.timeline_id });
    }
  }
  return found;
}

function adviceFor(
  { findings, repaired, differences, fileDifferences, orphans, orphansDeleted }: ScrubReport,
  options: ScrubOptions,
): string[] {
  const advice: string[] = [];
  const left = findings.filter((finding) => !repaired.some((each) => isDeepStrictEqual(each, finding)));
  if (left.some(({ where }) => where === 'local')) {
    advice.push(
      options.repair
        ? 'strata: could not repair the remaining layers; see logs/pageserver.log for the reason. ' +
            'Branch or export the data that is still readable'
        : 'strata: corrupt local layers are repaired from the object store or WAL when they are next read; ' +
            'run "strata scrub --repair" to repair them now',
    );
  }
  if (left.some(({ where }) => where === 'object store')) {
    advice.push(
      options.repair
        ? 'strata: no other copy of the remaining objects exists; see logs/pageserver.log for details. ' +
            'If a backup of the object store has them, restore them under the same names and scrub again'
        : 'strata: run "strata scrub --repair" to upload the objects again from local layers or WAL',
    );
  }
  if (differences.length + fileDifferences.length > 0) {
    advice.push(
      'strata: pages and files that differ from the WAL were stored incorrectly: keep the data directory and the ' +
        'WAL, and report the problem with the seed; a branch created before the reported LSN may be intact',
    );
  }
  if (orphans.length > orphansDeleted) advice.push('strata: run "strata scrub --delete-orphans" to delete the orphans');
  return advice;
}

function toText(report: ScrubReport): string {
  const { local, remote, findings, repaired, differences, replays, orphans } = report;
  const lines: string[] = [];
  for (const { where, name, offset, reason, ...finding } of findings) {
    const isRepaired = repaired.some((each) => each.name === name && each.timelineId === finding.timelineId);
    lines.push(
      `${where === 'local' ? 'file' : 'object'} ${name} at ${offset}: ${reason}${isRepaired ? ' (repaired)' : ''}`,
    );
  }
  for (const { branch, fork, blk, lsn, offset, reason } of differences) {
    const place = offset === undefined ? '' : ` at byte ${offset}`;
    const relation = `${fork.spc}/${fork.db}/${fork.rel}`;
    lines.push(`branch ${branch}: block ${blk} of relation ${relation} as of ${formatLsn(lsn)}${place}: ${reason}`);
  }
  for (const { branch, file, lsn, offset, reason } of report.fileDifferences) {
    const place = offset === undefined ? '' : ` at byte ${offset}`;
    lines.push(`branch ${branch}: ${file} as of ${formatLsn(lsn)}${place}: ${reason}`);
  }
  for (const { name, sizeBytes } of orphans.slice(0, ORPHANS_SHOWN))
    lines.push(`orphan ${name}, ${formatBytes(sizeBytes)}`);
  if (orphans.length > ORPHANS_SHOWN) lines.push(`… and ${orphans.length - ORPHANS_SHOWN} more orphans`);
  if (lines.length > 0) lines.push('');
  const orphanBytes = orphans.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
  const deleted = report.orphansDeleted > 0 ? `, ${report.orphansDeleted} deleted` : '';
  lines.push(
    formatFields([
      ['seed', String(report.seed)],
      ['local layers', `${local.layers} in ${formatCount(report.timelines, 'timeline')}, ${formatBytes(local.bytes)}`],
      [
        'object store',
        report.objectStore === undefined
          ? 'none'
          : `${formatCount(remote.layers, 'layer')}, ${formatBytes(remote.bytes)}; ` +
            `${report.evictedLayers} not cached locally; ${report.objectStore}`,
      ],
      ['WAL', `${formatCount(report.wal.objects, 'object')}, ${formatBytes(report.wal.bytes)}`],
      ['orphans', `${orphans.length}, ${formatBytes(orphanBytes)}${deleted}`],
      ['corrupt or missing', String(findings.length)],
      ...replays.flatMap(replayFields),
      ['pages that differ', String(differences.length)],
      ['files that differ', String(report.fileDifferences.length)],
    ]),
    '',
    verdictOf(report),
  );
  return lines.join('\n');
}

function countUnrepaired({ findings, repaired, differences, fileDifferences }: ScrubReport): number {
  return findings.length - repaired.length + differences.length + fileDifferences.length;
}

function verdictOf(report: ScrubReport): string {
  const repaired = report.repaired.length;
  const found = countUnrepaired(report) + repaired;
  return found === 0 ? 'no corruption found' : `${formatCount(found, 'problem')} found, ${repaired} repaired`;
}

function replayFields(replay: ScrubReport['replays'][number]): [string, string][] {
  const name = `pages of ${replay.branch}`;
  const { fromLsn, toLsn, walBytes, compared, fromWalAlone, refused, files, skipped } = replay;
  if (skipped !== undefined || fromLsn === undefined || toLsn === undefined)
    return [[name, `none compared: ${skipped ?? 'no WAL'}`]];
  const part =
    `${formatBytes(toLsn - fromLsn)} of ${formatBytes(walBytes)} of its WAL, ` +
    `${formatLsn(fromLsn)} to ${formatLsn(toLsn)}`;
  const notMade = refused === 0 ? '' : `; ${refused} more could not be rebuilt`;
  return [
    [name, `${formatCount(compared, 'page version')} compared with ${part}`],
    ['', `${fromWalAlone} rebuilt from WAL only, ${compared - fromWalAlone} from a stored page and WAL${notMade}`],
    ['', `metadata files and relation sizes compared: ${files}`],
  ];
}

function toJson(report: ScrubReport): object {
  const finding = ({ timelineId, where, name, offset, reason }: Finding): object => ({
    timeline_id: timelineId,
    where,
    name,
    offset,
    reason,
  });
  return {
    seed: report.seed,
    object_store: report.objectStore ?? null,
    timelines: report.timelines,
    local_layers: report.local.layers,
    local_bytes: report.local.bytes,
    object_layers: report.remote.layers,
    object_bytes: report.remote.bytes,
    wal_objects: report.wal.objects,
    wal_bytes: report.wal.bytes,
    evicted_layers: report.evictedLayers,
    findings: report.findings.map(finding),
    repaired: report.repaired.map(finding),
    orphans: report.orphans.map(({ name, sizeBytes }) => ({ name, bytes: sizeBytes })),
    orphans_deleted: report.orphansDeleted,
    unfinished_uploads_removed: report.unfinishedRemoved,
    branches: report.replays.map((replay) => ({
      branch: replay.branch,
      from_lsn: replay.fromLsn === undefined ? null : formatLsn(replay.fromLsn),
      to_lsn: replay.toLsn === undefined ? null : formatLsn(replay.toLsn),
      wal_bytes: replay.walBytes,
      records: replay.records,
      compared: replay.compared,
      from_wal_alone: replay.fromWalAlone,
      refused: replay.refused,
      files: replay.files,
      skipped: replay.skipped ?? null,
    })),
    differences: report.differences.map(({ branch, fork, blk, lsn, offset, reason }) => ({
      branch,
      tablespace_oid: fork.spc,
      database_oid: fork.db,
      relfilenode: fork.rel,
      fork: fork.fork,
      block: blk,
      lsn: formatLsn(lsn),
      offset: offset ?? null,
      reason,
    })),
    file_differences: report.fileDifferences.map(({ branch, file, lsn, offset, reason }) => ({
      branch,
      file,
      lsn: formatLsn(lsn),
      offset: offset ?? null,
      reason,
    })),
  };
}
