/**
 * The limits of merges that involve masked data. Masked rows never leave the branches that descend from one masked
 * copy, and other rows never enter them. Between such a branch and any other, only schema changes are merged.
 */
import { StrataError } from '../../base/errors.ts';
import type { BranchPoints } from '../branches/branch-points.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { hasMaskedTimeline } from '../metadata/managed-branches.ts';
import type { MergeTerms } from './merge-parts.ts';

export function rejectMaskedRows(points: BranchPoints, { source, branch }: MergedPair, options: MergeTerms): void {
  const [from, into] = [source, branch].map((each) => points.schemaCopyOf(each));
  if (from?.id === into?.id) return;
  const reject = (reason: string): never => {
    throw new StrataError('conflict', `cannot merge ${source.name} into ${branch.name}, because ${reason}`);
  };
  if (source.init_source === 'masked') {
    reject(`${branch.name} does not descend from its current masked copy: reset a child branch to get the new data`);
  }
  if (
    from !== undefined &&
    hasMaskedTimeline(from) &&
    (options.cherry_pick !== undefined || options.fast_forward === true)
  ) {
    reject('its rows are masked: merge without a cherry-pick or a fast-forward, which applies only its schema changes');
  }
  if ((from === undefined || !hasMaskedTimeline(from)) && into !== undefined && hasMaskedTimeline(into)) {
    reject(`${branch.name} must have only masked rows: refresh the masked branch, and merge or reset from that`);
  }
}
