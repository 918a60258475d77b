/**
 * Chooses the *eager* safekeepers: the quorum that gets small appends immediately. A commit needs only a quorum, and
 * every append costs a safekeeper a message, a write and a response, whatever its size. The other safekeepers therefore
 * get the same WAL less often, in larger appends (proposer.ts).
 *
 * If an eager safekeeper delays a commit, the other safekeepers get the WAL when the proposer's next pause (a timer of
 * a few milliseconds) ends. An eager safekeeper that is late for several pauses is replaced, so a hung safekeeper
 * delays only a few commits.
 *
 * This class affects only when WAL is sent. consensus/proposer.ts decides what is committed, from the acknowledgements
 * of all safekeepers.
 */

/**
 * The proposer sends WAL to a preferred quorum of safekeepers first, and periodically checks for their
 * acknowledgements. A member of that quorum is replaced once it has been late at this many consecutive checks, so that
 * an occasional slow flush causes no replacement.
 */
const LATE_PAUSES_MAX = 4;

export class EagerPeers {
  /** The safekeepers, in the order of preference for getting WAL first. */
  #order: readonly number[];
  readonly #quorum: number;
  /**
   * For each safekeeper, the number of consecutive checks (calls of `choose`) at which it was late in acknowledging
   * WAL.
   */
  readonly #latePauses: number[];

  /**
   * Chooses the initial quorum of safekeepers that gets WAL first. `first` can be any number, and determines which
   * safekeepers are chosen. Timelines pass different numbers, to spread their load over the safekeepers.
   */
  constructor(peerCount: number, first: number) {
    this.#order = Array.from({ length: peerCount }, (_, index) => (first + index) % peerCount);
    this.#quorum = Math.floor(peerCount / 2) + 1;
    this.#latePauses = this.#order.map(() => 0);
  }

  has(index: number): boolean {
    return this.#order.indexOf(index) < this.#quorum;
  }

  /**
   * Updates the quorum of safekeepers that gets new WAL before the others, by replacing members that are repeatedly
   * late. Call each time the proposer's batching timer fires. `isPrompt` reports whether a safekeeper has acknowledged
   * everything sent before the timer started.
   */
  choose(isPrompt: (index: number) => boolean): void {
    const late = this.#order.filter((index) => {
      this.#latePauses[index] = isPrompt(index) ? 0 : this.#latePauses[index]! + 1;
      return this.#latePauses[index]! >= LATE_PAUSES_MAX;
    });
    // Move the late safekeepers to the back of the preference order, and keep the order of the others. A safekeeper
    // thus stays in the preferred quorum for as long as it responds in time.
    if (late.length > 0) this.#order = [...this.#order.filter((index) => !late.includes(index)), ...late];
  }
}
