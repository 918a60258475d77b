/** Tells the control plane, with each heartbeat, which unlogged rows only this agent has (unlogged-holders.ts). */
import type { LocalComputes } from '../../agent/computes.ts';
import type { Logger } from '../../base/log.ts';
import { within } from '../../base/time-limit.ts';
import type { HeldOrigin, HeldUnlogged } from '../../compute/wal/held-unlogged.ts';
import type { ControlLink } from '../link/control-link.ts';

/** Long enough for a standby control plane to take over. */
const CONFIRM_TIMEOUT_MS = 8_000;
const CHECK_TIMEOUT_MS = 1_000;

export class UnloggedReporter {
  readonly #link: ControlLink;
  readonly #held: Pick<HeldUnlogged, 'list'>;
  readonly #log: Logger;
  #stopping: () => string[] = () => [];
  #confirmed: readonly HeldOrigin[] | undefined;

  /** Call before the link's first heartbeat, because a heartbeat without a report means that no rows are held. */
  constructor(link: ControlLink, held: Pick<HeldUnlogged, 'list'>, log: Logger) {
    this.#link = link;
    this.#held = held;
    this.#log = log;
    if (held.list().length === 0) this.#confirmed = held.list();
    link.unlogged = () => ({ held: held.list(), stopping: this.#stopping() });
  }

  /** Resolves when the control plane knows which rows are held now, or is unreachable. */
  async confirm(): Promise<void> {
    const held = this.#held.list();
    if (held === this.#confirmed) return;
    if (await this.#link.confirmHeartbeat(CONFIRM_TIMEOUT_MS)) this.#confirmed = held;
    else this.#log.warn({ held }, 'could not tell the control plane which unlogged tables this host holds');
  }

  /**
   * Withdraws the agent, and suspends its computes. Endpoints without unlogged relations can start elsewhere at once.
   * The others wait, because their new primary would fence the one that is storing the rows.
   */
  async stop(computes: Pick<LocalComputes, 'primaries' | 'suspendAll'>): Promise<void> {
    const plain = new Set<object>();
    const checks = computes.primaries.map(async (each) => (await each.localRelations.hasUnlogged()) || plain.add(each));
    await within(CHECK_TIMEOUT_MS, Promise.allSettled(checks)).catch(() => {});
    this.#stopping = () => computes.primaries.filter((each) => !plain.has(each)).map(({ timelineId }) => timelineId);
    this.#link.withdraw();
    await computes.suspendAll();
    await this.confirm();
  }
}
