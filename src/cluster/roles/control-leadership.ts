/** A control plane is a standby until no other one leads (control/state/leadership.ts). A standby opens no port. */
import { setTimeout as sleep } from 'node:timers/promises';
import { StrataError } from '../../base/errors.ts';
import { notifyReady } from '../../base/process/systemd.ts';
import { awaitVacancy, type PostgresLocation, signalLife } from '../../control/state/leadership.ts';
import type { State } from '../../control/state/state.ts';
import type { LinkServer } from '../link/link-server.ts';
import { HEARTBEAT_MS, MISSED_HEARTBEATS_MAX } from '../link/protocol.ts';
import type { RoleContext } from './role.ts';

const SILENCE_MS = (MISSED_HEARTBEATS_MAX - 2) * HEARTBEAT_MS;

export function standBy(location: PostgresLocation, { progress, signal }: RoleContext): Promise<void> {
  const onWaiting = (leaderHost: string): void => {
    progress(`standing by: the control plane on ${leaderHost} is the leader`);
    void notifyReady();
  };
  return awaitVacancy({ ...location, silenceMs: SILENCE_MS, onWaiting, signal });
}

/**
 * Shows the standbys that this leader works. Rejects when it has lost most hosts and a standby may reach more. A leader
 * that has never reached most hosts stays, so that two control planes do not take turns after a real loss.
 */
export async function keepLeading(
  location: PostgresLocation,
  { state, link }: { readonly state: State; readonly link: LinkServer },
  { cleanup }: RoleContext,
): Promise<never> {
  const closing = new AbortController();
  cleanup.add(() => closing.abort());
  let minorityTicks: number | undefined;
  for (;;) {
    await sleep(HEARTBEAT_MS, undefined, { signal: closing.signal });
    const hasStandby = signalLife(state, location);
    const hosts = [...Map.groupBy(link.nodes(), ({ row }) => row.host).values()];
    const reached = hosts.filter((nodes) => nodes.some(({ session }) => session !== undefined));
    if (reached.length > hosts.length / 2) minorityTicks = 0;
    else if (minorityTicks !== undefined && ++minorityTicks > MISSED_HEARTBEATS_MAX && hasStandby) {
      const problem = `this control plane reaches only ${reached.length} of ${hosts.length} hosts`;
      throw new StrataError(
        'unavailable',
        `${problem}, so a standby takes over: check its network, and start it again`,
      );
    }
  }
}
