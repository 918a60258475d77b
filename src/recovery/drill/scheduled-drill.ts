/** The process of a scheduled drill (orchestration/admin/drills.ts). It ends when its parent disconnects. */
import { once } from 'node:events';
import { type DrillOrder, type DrillOutcome, failureOf } from '../../api/recovery/tools.ts';
import { runDrill } from './drill.ts';

export async function runScheduledDrill(): Promise<void> {
  const stopping = new AbortController();
  // The signals reach all processes of a terminal or a service. The parent then disconnects.
  for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(name, () => {});
  process.once('disconnect', () => stopping.abort());
  const [order] = (await once(process, 'message')) as [DrillOrder];
  const progress = (text: string): void => console.log(`${new Date().toISOString()} ${text}`);
  const error = await runDrill({ ...order, progress, signal: stopping.signal }).then(
    failureOf,
    (thrown: Error) => thrown.message,
  );
  progress(error ?? 'the drill has passed');
  process.send!({ error } satisfies DrillOutcome, () => process.exit(0));
}
