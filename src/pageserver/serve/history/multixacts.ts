/** Reads the members of a multixact (GetMultiXactIdMembers in multixact.c). */
import type { Lsn } from '../../../postgres/lsn.ts';
import { versionFacts } from '../../../postgres/version.ts';
import { PAGES_PER_SLRU_SEGMENT } from '../../ingest/slru.ts';
import { SLRU, slruPageKey } from '../../key.ts';
import { advanceMultixactOffset, MULTIXACT_MEMBERS_PER_PAGE, multixactOffsetsPerPage } from '../../redo/derived.ts';
import type { Timeline } from '../../timeline/timeline.ts';

/** A group has a status byte for each of its members, and then their xids. */
const GROUP_MEMBERS = 4;
const GROUP_BYTES = GROUP_MEMBERS * 5;
/** The lower statuses are locks. */
const STATUS_NO_KEY_UPDATE = 4;

/** Returns the member that has updated or deleted a tuple. The multixact must have one. */
export function updaterOf(timeline: Timeline, multi: number, lsn: Lsn): number {
  const { pgVersion } = timeline;
  const pageOf = (slru: (typeof SLRU)[keyof typeof SLRU], entry: number, perPage: number): Buffer | undefined => {
    const page = Math.floor(entry / perPage);
    const key = slruPageKey(slru, Math.floor(page / PAGES_PER_SLRU_SEGMENT), page % PAGES_PER_SLRU_SEGMENT);
    return timeline.getImage(key, lsn);
  };
  const [perPage, width] = [multixactOffsetsPerPage(pgVersion), versionFacts(pgVersion).multixactOffsetBytes];
  // Six bytes of a wide offset are enough, and fit in a number.
  let offset = pageOf(SLRU.multixactOffsets, multi, perPage)?.readUIntLE((multi % perPage) * width, Math.min(width, 6));
  for (; offset; offset = advanceMultixactOffset(offset, 1, pgVersion) || 1) {
    const page = pageOf(SLRU.multixactMembers, offset, MULTIXACT_MEMBERS_PER_PAGE);
    const index = offset % MULTIXACT_MEMBERS_PER_PAGE;
    const [group, place] = [Math.floor(index / GROUP_MEMBERS) * GROUP_BYTES, index % GROUP_MEMBERS];
    const xid = page?.readUInt32LE(group + GROUP_MEMBERS + place * 4) ?? 0;
    if (xid === 0 || page![group + place]! >= STATUS_NO_KEY_UPDATE) return xid;
  }
  return 0;
}
