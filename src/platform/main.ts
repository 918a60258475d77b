/** `strata start`: runs the platform in the foreground until SIGINT, SIGTERM or SIGHUP. */
import { realpathSync } from 'node:fs';
import { flushCompileCache } from 'node:module';
import { noteRunningPlatform } from '../api/files/running-platforms.ts';
import { StrataError } from '../base/errors.ts';
import { ignoreOutputErrors } from '../base/log-writer.ts';
import { exitIfLingering, onceAskedToStop } from '../base/process/foreground.ts';
import { notifyReady } from '../base/process/systemd.ts';
import type { StartOptions } from '../api/start-options.ts';
import { reportProgress } from '../base/request-progress.ts';
import { findReader, readyOutput } from './ready-output.ts';

export async function runPlatform(options: StartOptions, version: string): Promise<void> {
  ignoreOutputErrors();
  const stopping = onceAskedToStop();
  let isStarted = false;
  void stopping.then(() => console.error(isStarted ? 'stopping …' : 'stopping as soon as startup has finished …'));
  // Import the platform only after installing the signal handlers, because loading it is slow.
  const { startPlatform } = await import('./platform.ts');
  const platform = await startPlatform(options, version, reportProgress);
  const forget = noteForCommandLine(options.dataDir);
  const { stdout, stderr } = readyOutput(platform, findReader(process.env), options.printsJson === true);
  console.error(stderr);
  console.log(stdout);
  await notifyReady();
  isStarted = true;
  (await import('../base/process/idle-memory.ts')).freeMemoryWhenIdle();
  flushCompileCache();
  const reason = await Promise.race([stopping.then(() => undefined), platform.lost]);
  forget();
  if (reason !== undefined) console.error(`stopping because the metadata database can no longer be used: ${reason}`);
  await platform.stop();
  exitIfLingering();
  if (reason !== undefined) throw new StrataError('unavailable', `the platform has stopped: ${reason}`);
}

/**
 * Registers the running platform, so that CLI commands find it from any directory. If this fails, they need
 * `--data-dir`.
 */
function noteForCommandLine(dataDirectory: string): () => void {
  try {
    return noteRunningPlatform(realpathSync(dataDirectory), process.env);
  } catch (error) {
    const why = error instanceof Error ? error.message : String(error);
    console.error(
      `could not register the running platform (${why}): commands run in other directories need --data-dir`,
    );
    return () => {};
  }
}
