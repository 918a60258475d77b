/**
 * Records the commits for which Strata has written a repair script. Strata cannot see whether a script has run, and the
 * rules `sum` and `renumber` would repeat its changes.
 */
import type { Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { Settings } from '../metadata/settings.ts';
import type { RevertedCommits } from './merge-records.ts';

type Range = Pick<RevertedCommits, 'beforeLsn' | 'afterLsn'>;

export interface WrittenScript extends Range {
  readonly branchName: string;
  readonly writtenAt: string;
}

/** Returns the newest script for an overlapping range. All branches count, because they share commits. */
export function lastScriptFor(metadata: Metadata, projectId: string, range: Range): WrittenScript | undefined {
  return scriptsOf(metadata, projectId).findLast(
    ({ beforeLsn, afterLsn }) => afterLsn > range.beforeLsn && beforeLsn < range.afterLsn,
  );
}

export function noteScript(metadata: Metadata, projectId: string, script: WrittenScript): void {
  const others = scriptsOf(metadata, projectId).filter(
    ({ beforeLsn, afterLsn }) => beforeLsn < script.beforeLsn || afterLsn > script.afterLsn,
  );
  new Settings(metadata).set(settingOf(projectId), JSON.stringify([...others, script]));
}

/** Call when the project's row is deleted. */
export function forgetScripts(metadata: Metadata, projectId: string): void {
  metadata.run(db.deleteFrom('settings').where('name', '=', settingOf(projectId)));
}

function scriptsOf(metadata: Metadata, projectId: string): WrittenScript[] {
  return JSON.parse(new Settings(metadata).get(settingOf(projectId)) ?? '[]') as WrittenScript[];
}

function settingOf(projectId: string): `repair-scripts-${string}` {
  return `repair-scripts-${projectId}`;
}
