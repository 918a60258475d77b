/**
 * Plans the rebuild of WAL that a majority of safekeepers has lost. The inputs are each safekeeper's status, the
 * offloaded WAL, the pageserver's ingested LSN, and the verification of the most advanced surviving safekeeper
 * (survivor-check.ts). The rules are in log-rebuild.ts.
 *
 * Invariants:
 * - Safekeepers whose existing WAL is replaced get the rebuilt WAL first. After a crash at that point, a majority still
 *   lacks the timeline, so the next repair pass starts the rebuild again.
 * - If the rebuilt WAL is shorter than a surviving safekeeper's, it ends with a newer term. That safekeeper's old WAL
 *   then cannot win an election if it reappears.
 */
import type { RebuildCorruption, RebuiltLog } from '../../api/files/rebuilt-wal.ts';
import type { SafekeeperTimelineStatus, TimelineIdentity } from '../../api/safekeeper.ts';
import type { AcceptorState } from '../../consensus/acceptor.ts';
import { NO_CONFIGURATION } from '../../consensus/configuration.ts';
import type { TermHistory } from '../../consensus/messages.ts';
import { compareLogs, hasReached } from '../../consensus/term-history.ts';
import type { Lsn } from '../../postgres/lsn.ts';

/** One safekeeper's response about a timeline: it has the WAL, it lacks the WAL, or it is unreachable. */
export type SafekeeperView =
  | { readonly kind: 'present'; readonly status: SafekeeperTimelineStatus }
  | { readonly kind: 'absent' }
  | { readonly kind: 'silent'; readonly reason: string };

/** The end of the last complete record in the WAL that was offloaded to the object store. */
export interface OffloadedEnd {
  /** Set if an earlier rebuild has begun the WAL inside a segment, after the start of the timeline. */
  readonly logStartLsn?: Lsn;
  readonly endLsn: Lsn;
  readonly history: TermHistory;
  /** Time of the last commit in the last offloaded object, or undefined if it has none. */
  readonly lastCommitMs: number | undefined;
}

export type RebuildPlan =
  | { readonly kind: 'none' }
  /**
   * The rebuild of lost WAL must wait for the unreachable safekeepers listed in `silent`. Until they respond, it is
   * unknown whether a majority has lost the WAL.
   */
  | { readonly kind: 'wait'; readonly silent: readonly number[] }
  | {
      readonly kind: 'rebuild';
      /**
       * The safekeepers that receive the rebuilt WAL, in the order in which they receive it. Each is a position in the
       * `views` array.
       */
      readonly targets: readonly number[];
      readonly logStartLsn: Lsn;
      readonly state: AcceptorState;
      readonly source: RebuiltLog['source'];
      /** Index of the safekeeper whose WAL is copied, if `source` is 'another safekeeper'. */
      readonly copied?: number;
      /** The rebuild preserves all WAL before this LSN. */
      readonly keptLsn: Lsn;
      /**
       * The LSN up to which the surviving safekeepers may have acknowledged WAL. Set only if it is above `keptLsn`, so
       * that the rebuild abandons the WAL in between.
       */
      readonly lostLsn?: Lsn;
    };

/**
 * The result of verifying the WAL of the surviving safekeeper that is furthest ahead. It gives the range that can be
 * recovered, from that safekeeper's disk or from other copies.
 */
export interface SurvivorCheck {
  /**
   * The record boundary at which the rebuilt WAL can start. The safekeepers no longer need to provide any earlier WAL.
   */
  readonly startLsn: Lsn;
  /** The record boundary up to which the WAL from `startLsn` is intact. */
  readonly soundLsn: Lsn;
  readonly damage: readonly RebuildCorruption[];
  /** Time of the last commit in the intact WAL before `soundLsn`, if there is one. */
  readonly lastCommitMs: number | undefined;
}

/**
 * A rebuild of lost WAL adds this number to the highest known election term to get its new term. The gap is so large
 * that it exceeds the term of any proposer that the lost safekeepers may have elected.
 */
const TERM_JUMP = 2 ** 20;

/**
 * Plans a rebuild of lost WAL.
 *
 * `check` is the result of verifying the WAL of the surviving safekeeper that is furthest ahead. Without it, that WAL
 * is assumed to be intact.
 *
 * `isAsked` is true if an operator requested a preview of the rebuild or accepted its data loss. Safekeepers that
 * cannot vote then count as lost too, unless a proposer leads the timeline and is repairing them. Their WAL can still
 * be copied.
 */
export function planRebuild(
  views: readonly SafekeeperView[],
  timeline: Pick<TimelineIdentity, 'startLsn'>,
  ingestedLsn: Lsn,
  offloaded: OffloadedEnd | undefined,
  nowMs: number,
  check?: SurvivorCheck,
  isAsked = false,
): RebuildPlan {
  const { startLsn } = timeline;
  const quorum = Math.floor(views.length / 2) + 1;
  const indexes = (kind: SafekeeperView['kind']): number[] =>
    views.flatMap((view, index) => (view.kind === kind ? [index] : []));
  const [absent, silent] = [indexes('absent'), indexes('silent')];
  const survivors = views.flatMap((view, index) => (view.kind === 'present' ? [{ ...view.status, index }] : []));
  const isLed = survivors.some(({ hasLeader }) => hasLeader);
  const voteless = isAsked && !isLed ? survivors.filter(({ isVoter }) => !isVoter).length : 0;
  const lostCount = absent.length + voteless;
  if (lostCount === 0 || lostCount + silent.length < quorum) return { kind: 'none' };
  if (silent.length > 0) return { kind: 'wait', silent };
  // True if the safekeepers that lack the timeline are not a majority by themselves. They form a lost majority only
  // together with the safekeepers that cannot vote. In that case all safekeepers receive the rebuilt WAL, so that all
  // can vote again.
  const isVoteless = absent.length < quorum;
  const history = offloaded?.history ?? [{ term: 0, startLsn }];
  const offloadedLsn = offloaded?.endLsn ?? startLsn;
  const best = survivors.reduce<(typeof survivors)[number] | undefined>(
    (most, each) => (most === undefined || compareLogs(each, most) > 0 ? each : most),
    undefined,
  );
  const knownTerms = survivors.map((status) => Math.max(status.term, status.lastLogTerm));
  const term = Math.max(nowMs, Math.max(history.at(-1)!.term, ...knownTerms) + TERM_JUMP);
  const generation = 1 + Math.max(0, ...survivors.map((status) => status.generation));
  const configuration = survivors.reduce(
    (newest, each) => (each.configuration.version > newest.version ? each.configuration : newest),
    NO_CONFIGURATION,
  );
  const stored = { lastLogTerm: history.at(-1)!.term, flushLsn: offloadedLsn };
  // True if the record of which election term wrote the offloaded WAL has been pruned. That WAL is committed, but its
  // term is no longer known.
  const isStoredPruned = stored.lastLogTerm === 0 && offloadedLsn > startLsn;
  const isSurvivorBest =
    best !== undefined &&
    (isStoredPruned ? best.commitLsn >= offloadedLsn : hasReached(best.history, best.flushLsn, stored));
  const bestLsn = isSurvivorBest ? (check?.soundLsn ?? best.flushLsn) : offloadedLsn;
  const isCut = isSurvivorBest && bestLsn < best.flushLsn;
  const present = survivors.map(({ index }) => index);
  // Find the highest LSN that any surviving safekeeper has acknowledged. A safekeeper whose WAL was recreated or is
  // corrupt may no longer have the WAL up to that LSN. It still reports its former flush LSN, in `votesFrom`.
  const acknowledged = survivors.flatMap(({ votesFrom, commitLsn }) => [votesFrom?.flushLsn ?? 0, commitLsn]);
  const wasLsn = Math.max(...acknowledged, isCut ? best.flushLsn : 0);
  // True if the rebuilt WAL must end with a new election term. That is needed if safekeepers that cannot vote count as
  // lost, or if acknowledged WAL is being abandoned. All safekeepers then receive the rebuilt WAL, and those that still
  // had WAL move their old files aside.
  const isEnded = isVoteless || wasLsn > bestLsn;
  const planned = (plan: PlannedLog): RebuildPlan => ({
    kind: 'rebuild',
    ...plan,
    ...(wasLsn > plan.keptLsn ? { lostLsn: wasLsn } : {}),
  });
  if (ingestedLsn > bestLsn || (isCut && ingestedLsn === bestLsn)) {
    return planned({
      targets: [...present, ...absent],
      logStartLsn: ingestedLsn,
      state: {
        term,
        generation,
        configuration,
        commitLsn: ingestedLsn,
        history: [...history, { term, startLsn: ingestedLsn }],
      },
      source: 'pageserver',
      keptLsn: ingestedLsn,
    });
  }
  if (isSurvivorBest) {
    const isDamaged = check !== undefined && check.damage.length > 0;
    const others = present.filter((index) => index !== best.index);
    const replaced = isEnded ? [best.index, ...others] : isDamaged ? [best.index] : [];
    const cutHistory = best.history.filter((entry, at) => at === 0 || entry.startLsn < bestLsn);
    return planned({
      targets: [...replaced, ...absent],
      logStartLsn: check?.startLsn ?? best.localStartLsn,
      state: {
        term,
        generation,
        configuration,
        // If the surviving safekeeper's WAL was verified, raise its commit LSN to the pageserver's ingested LSN.
        // Ingested WAL is committed, and the verification showed that the safekeeper's WAL matches it.
        commitLsn: check === undefined ? best.commitLsn : Math.min(Math.max(best.commitLsn, ingestedLsn), bestLsn),
        history: isEnded ? [...cutHistory, { term, startLsn: bestLsn }] : best.history,
      },
      source: 'another safekeeper',
      copied: best.index,
      keptLsn: bestLsn,
    });
  }
  return planned({
    targets: isEnded ? [...present, ...absent] : absent,
    logStartLsn: offloaded?.logStartLsn ?? startLsn,
    state: {
      term,
      generation,
      configuration,
      commitLsn: offloadedLsn,
      // Append the new term, so that the rebuilt WAL outranks any surviving WAL of older terms.
      history: isStoredPruned || isEnded ? [...history, { term, startLsn: offloadedLsn }] : history,
    },
    source: 'object store',
    keptLsn: offloadedLsn,
  });
}

type PlannedLog = Omit<Extract<RebuildPlan, { kind: 'rebuild' }>, 'kind' | 'lostLsn'>;
