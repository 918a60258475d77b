/** Reports the branches whose writes are stopped to keep disk space for production (agent/resources/disk-guard.ts). */
import { describeStop, STOP_ADVICE, type StoppedWrites } from '../../api/settings/host-resources.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import type { ControlContext } from '../core/context.ts';
import { isProduction } from '../core/production.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import { ownerOfTimeline } from '../metadata/conditions.ts';

/** Lists the largest consumer first. */
export function readStoppedBranches({ computeFiles, metadata }: ControlContext): StoppedWrites[] {
  return computeFiles
    .stoppedBranches()
    .toSorted((a, b) => b.usedBytes - a.usedBytes)
    .flatMap(({ timelineId, isCause, usedBytes }) => {
      // After a reset or a restore, the timeline belongs to the backup branch.
      const branch = metadata.get(ownerOfTimeline(timelineId));
      if (branch === undefined || isProduction(metadata, branch)) return [];
      const project = metadata.byId('projects', branch.project_id)!;
      return {
        ...{ project_id: project.id, project_name: project.name, branch_id: branch.id },
        ...{ branch_name: labelOf(metadata, branch), is_cause: isCause, used_size: usedBytes },
      };
    });
}

export function examineStoppedBranches(context: ControlContext): Finding[] {
  return readStoppedBranches(context).map(stoppedFinding);
}

export function stoppedFinding(stopped: StoppedWrites): Finding {
  return {
    about: `branch ${stopped.branch_name} of project ${stopped.project_name}`,
    problem: describeStop(stopped),
    next_step: STOP_ADVICE,
    is_mended: false,
  };
}
