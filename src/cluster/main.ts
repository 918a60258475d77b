/** `strata run ROLE`: runs one role of a cluster in the foreground until SIGINT, SIGTERM or SIGHUP. */
import { flushCompileCache } from 'node:module';
import type { RunOptions } from '../api/cluster-options.ts';
import { StrataError } from '../base/errors.ts';
import { ignoreOutputErrors } from '../base/log-writer.ts';
import { Cleanup } from '../base/process/cleanup.ts';
import { exitIfLingering, onceAskedToStop } from '../base/process/foreground.ts';
import { setHeapGrowth } from '../base/process/heap-growth.ts';
import { freeMemoryWhenIdle } from '../base/process/idle-memory.ts';
import { notifyReady } from '../base/process/systemd.ts';
import { reportProgress } from '../base/request-progress.ts';
import { serveHealth } from './health.ts';
import type { RoleContext, RunningRole } from './roles/role.ts';

export async function runRole(options: RunOptions, version: string): Promise<void> {
  ignoreOutputErrors();
  const stopping = new AbortController();
  const stopped = onceAskedToStop().then(() => {
    console.error('stopping …');
    stopping.abort(new StrataError('unavailable', `the ${options.role} is stopping`));
  });
  const cleanup = new Cleanup();
  const { signal } = stopping;
  let isReady = (): boolean => false;
  const standsBy = (isStandby: boolean): void => void (isReady = () => isStandby);
  try {
    const { listenHost: host, healthPort: port } = options;
    if (port !== undefined) cleanup.add(await serveHealth({ host, port }, () => !signal.aborted && isReady()));
    const role = await startRole(options, { version, cleanup, signal, progress: reportProgress, standsBy });
    isReady = role.isReady ?? (() => true);
    console.log('ready');
    await notifyReady();
    flushCompileCache();
    setHeapGrowth(options.role);
    freeMemoryWhenIdle(role.resting);
    await Promise.race([stopped, role.failed ?? stopped]);
    await role.drain?.();
  } catch (error) {
    if (!signal.aborted) throw error;
  } finally {
    await cleanup.run();
    exitIfLingering();
  }
}

/** Imports and starts one role. The imports are dynamic, so that a process loads only the code of its own role. */
async function startRole(options: RunOptions, context: RoleContext): Promise<RunningRole> {
  switch (options.role) {
    case 'control':
      if (options.kubernetes)
        options = await (await import('./kubernetes-setup.ts')).provideKeys(options, options.kubernetes, context);
      return (await import('./roles/control.ts')).startControl(options, context);
    case 'safekeeper':
      return (await import('./roles/safekeeper.ts')).startSafekeeper(options, context);
    case 'pageserver':
      return (await import('./roles/pageserver.ts')).startPageserver(options, context);
    case 'agent':
      return (await import('./roles/agent.ts')).startClusterAgent(options, context);
    case 'proxy':
      return (await import('./roles/proxy.ts')).startProxyRole(options, context);
  }
}
