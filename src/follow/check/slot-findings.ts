/** Warns of what a replication slot can do to the source, and the source to the slot. Pure functions. */
import type { FollowFinding } from '../../api/follow/follower.ts';
import { formatBytes } from '../../base/format.ts';
import { removalSql } from '../source/removal-sql.ts';
import { ADVICE } from './providers.ts';
import type { SourceFacts } from './source-facts.ts';

/** The suggested value of `max_slot_wal_keep_size`, in megabytes, the unit that every provider accepts. */
const SUGGESTED_LIMIT = 20_480;
/** With a segment switch every two minutes, as for a WAL archive, a smaller limit does not last a night. */
const SMALL_LIMIT_BYTES = 4 * 1024 ** 3;

export function* slotFindings({ slotLimitBytes, idleSlots, provider, major }: SourceFacts): Generator<FollowFinding> {
  const limit = ADVICE[provider].set('max_slot_wal_keep_size', SUGGESTED_LIMIT);
  const choose = `choose a limit in megabytes that fits on the source's disk; for example, ${limit}`;
  if (provider === 'neon') {
    yield warning(
      'Neon keeps its compute running and bills it while Strata follows, and drops a slot that is unused for about ' +
        '40 hours',
      'run "strata follow stop" when you no longer need current data',
    );
  } else if (slotLimitBytes < 0) {
    yield warning(
      'max_slot_wal_keep_size is unlimited: while Strata is stopped or unreachable, the source keeps all WAL, ' +
        'which can fill its disk',
      provider === 'azure' ? 'Azure does not let you set it, so add an alert on free storage' : choose,
    );
  }
  if (slotLimitBytes >= 0 && slotLimitBytes < SMALL_LIMIT_BYTES) {
    yield warning(
      `max_slot_wal_keep_size is only ${formatBytes(slotLimitBytes)}: if the source writes more WAL during one ` +
        'transaction or an outage of Strata, the slot is lost, and the branch needs a new copy',
      choose,
    );
  }
  if ((provider === 'rds' || provider === 'aurora') && major < 17) {
    yield warning('the slot blocks a major upgrade of the source', 'run "strata follow stop" before such an upgrade');
  }
  for (const name of idleSlots) {
    const message = `the source keeps WAL for the slot ${name}, which no Strata platform is reading`;
    yield warning(message, `if its platform is gone, run: ${removalSql(name)}`);
  }
}

function warning(message: string, fix: string): FollowFinding {
  return { kind: 'warning', message, fix };
}
