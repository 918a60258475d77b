/** The conditions under which physical following stops permanently. */
import type { FollowHalt } from '../../api/follow/follower.ts';
import { WAL_LEVEL_MINIMAL } from '../../postgres/checkpoint.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { RM_MIN_CUSTOM, RM_TBLSPC, RM_XLOG } from '../../postgres/rmgr.ts';
import { mainData, type WalRecord, XLR_RMGR_INFO_MASK } from '../../postgres/wal/record.ts';

const XLOG_PARAMETER_CHANGE = 0x60;
const WAL_LEVEL_OFFSET = 20;

export const DROP_TABLESPACES =
  'move their contents to pg_default (ALTER TABLE ALL IN TABLESPACE …) and drop them, or use the logical method';

export class Halt extends Error implements FollowHalt {
  override readonly name = 'Halt';
  readonly reason: FollowHalt['reason'];

  constructor(reason: FollowHalt['reason'], message: string) {
    super(message);
    this.reason = reason;
  }
}

/**
 * Returns the reason to stop following if a WAL record must not enter the branch, or undefined for any other record.
 */
export function haltAt(record: WalRecord): Halt | undefined {
  const what = describeUnsupported(record);
  return what === undefined
    ? undefined
    : new Halt('unsupported', `at ${formatLsn(record.startLsn)}, the source ${what}`);
}

function describeUnsupported(record: WalRecord): string | undefined {
  const { rmid } = record;
  if (rmid === RM_TBLSPC) {
    // The main data has the OID and, when a tablespace is created, its location (commands/tablespace.h).
    const main = mainData(record);
    const location = main.toString('utf8', 4).replace(/\0.*$/s, '');
    const tablespace = `OID ${main.readUInt32LE(0)}${location === '' ? '' : ` in ${location}`}`;
    return `created a tablespace (${tablespace}), and tablespaces are not supported: ${DROP_TABLESPACES}`;
  }
  if (rmid >= RM_MIN_CUSTOM) {
    return (
      `wrote WAL of the custom resource manager ${rmid} (see pg_get_wal_resource_managers()), ` +
      'which only its extension can replay: use the logical method'
    );
  }
  const isParameterChange = rmid === RM_XLOG && (record.info & XLR_RMGR_INFO_MASK) === XLOG_PARAMETER_CHANGE;
  if (isParameterChange && mainData(record).readInt32LE(WAL_LEVEL_OFFSET) === WAL_LEVEL_MINIMAL) {
    return 'ran with wal_level = minimal, so its WAL lacks changes: set wal_level = replica';
  }
  return undefined;
}
