/** Merges the reports from the parts of a scrub. */
import type { Finding, ScrubReport } from '../../api/scrub.ts';

type Part = Partial<ScrubReport>;

export function joinReports(
  { seed, objectStore }: Pick<ScrubReport, 'seed' | 'objectStore'>,
  parts: readonly Part[],
): ScrubReport {
  const sum = (of: (part: Part) => number | undefined): number =>
    parts.reduce((total, part) => total + (of(part) ?? 0), 0);
  const all = <T>(of: (part: Part) => readonly T[] | undefined): T[] => parts.flatMap((part) => of(part) ?? []);
  return {
    seed,
    objectStore,
    timelines: sum((part) => part.timelines),
    local: { layers: sum((part) => part.local?.layers), bytes: sum((part) => part.local?.bytes) },
    remote: { layers: sum((part) => part.remote?.layers), bytes: sum((part) => part.remote?.bytes) },
    wal: { objects: sum((part) => part.wal?.objects), bytes: sum((part) => part.wal?.bytes) },
    evictedLayers: sum((part) => part.evictedLayers),
    findings: distinct(all((part) => part.findings)),
    repaired: distinct(all((part) => part.repaired)),
    orphans: all((part) => part.orphans),
    orphansDeleted: sum((part) => part.orphansDeleted),
    unfinishedRemoved: sum((part) => part.unfinishedRemoved),
    replays: all((part) => part.replays),
    differences: all((part) => part.differences),
    fileDifferences: all((part) => part.fileDifferences),
  };
}

/** Removes duplicate scrub findings, which arise because every pageserver checks the objects of the shared template. */
function distinct(findings: readonly Finding[]): Finding[] {
  return [...new Map(findings.map((finding) => [JSON.stringify(finding), finding])).values()];
}
