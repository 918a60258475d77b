/**
 * Counts the outcomes of the rounds of a randomized merge test. Each round merges one SQL schema, whose name is `s`
 * followed by the round's seed.
 */
import assert from 'node:assert/strict';

/**
 * The outcome of a round that did not simply succeed:
 *
 * - `wrong`: the merge succeeded, and its result differs from the oracle's.
 * - `noted`: the result differs, but an accepted conflict says that a backfill did not reach the other side's rows.
 * - `rejected`: the merge reported a conflict, although Postgres can run both sides' statements.
 * - `required`: the merge reported a conflict, and the oracle shows that one side drops values that the other side
 *   wrote. A merge must not discard those without a resolution. After resolving for the drop, the result equals the
 *   oracle's.
 * - `incompatible`: Postgres cannot run one side's statements after the other's, so there is no oracle.
 */
export type Verdict = 'wrong' | 'noted' | 'rejected' | 'required' | 'incompatible';

export interface FailedRound {
  readonly verdict: Verdict;
  readonly name: string;
  /** The description of a random merge test's failure. Failures with the same first line are counted together. */
  readonly why: string;
  /** The statements that reproduce the failure. */
  readonly script: string;
}

const VERDICTS: readonly Verdict[] = ['wrong', 'noted', 'rejected', 'required', 'incompatible'];
/**
 * The test limits the fraction of random merges that may be rejected. That limit is checked only if at least this many
 * rounds ran.
 */
const BOUNDED_FROM_ROUNDS = 200;
const REJECTED_SHARE_MAX = 0.02;

export class Tally {
  readonly #rounds: number;
  readonly #failed = new Map<string, FailedRound>();

  constructor(rounds: number) {
    this.#rounds = rounds;
  }

  /**
   * Records a round of a random merge test that did not simply succeed. If a round is recorded twice, its first outcome
   * is kept, with two exceptions. The outcome `wrong` replaces `rejected`, and any outcome replaces `required` (a
   * justified conflict).
   */
  add(round: FailedRound): void {
    const earlier = this.#failed.get(round.name)?.verdict;
    if (earlier === undefined || earlier === 'required' || (earlier === 'rejected' && round.verdict === 'wrong'))
      this.#failed.set(round.name, round);
  }

  /**
   * Prints how many random merges had each outcome, with their SQL if STRATA_TEST_SCRIPTS is set, and fails on any
   * wrong result.
   */
  report(print: (line: string) => void): void {
    const counts = VERDICTS.map((verdict) => `${this.#of(verdict).length} ${verdict} (${this.#percent(verdict)} %)`);
    print(`${this.#rounds} rounds: ${counts.join(', ')}`);
    print(`with any conflict: ${this.#percent('rejected', 'required')} %`);
    for (const verdict of VERDICTS) {
      const byReason = [...Map.groupBy(this.#of(verdict), ({ why }) => reasonOf(why))];
      for (const [reason, all] of byReason.toSorted(([, a], [, b]) => b.length - a.length)) {
        print(`${all.length} ${verdict}: ${reason} [${all.map(({ name }) => name).join(' ')}]`);
      }
    }
    if (process.env['STRATA_TEST_SCRIPTS']) for (const round of this.#failed.values()) print(describe(round));
    assert.equal(this.#of('wrong').map(describe).join('\n\n'), '');
    const share = this.#rounds < BOUNDED_FROM_ROUNDS ? 0.5 : REJECTED_SHARE_MAX;
    assert(this.#of('rejected').length <= Math.ceil(share * this.#rounds), 'too many rounds were rejected');
  }

  #of(verdict: Verdict): FailedRound[] {
    return [...this.#failed.values()].filter((round) => round.verdict === verdict);
  }

  #percent(...verdicts: Verdict[]): string {
    return ((100 * verdicts.flatMap((each) => this.#of(each)).length) / Math.max(this.#rounds, 1)).toFixed(1);
  }
}

function describe({ verdict, name, why, script }: FailedRound): string {
  return `${name} is ${verdict}: ${why}\n${script}`;
}

/**
 * Reduces a failure message to its cause, so that failures with the same cause are counted together. Removes object
 * names, values and the SQL statement.
 */
function reasonOf(why: string): string {
  return why
    .split('\n')[0]!
    .replace(/: (?:ALTER|CREATE|DROP|Key) .*/, '')
    .replaceAll(/"[^"]*"|\bs\d+\.\w+/g, '…')
    .slice(0, 120);
}
