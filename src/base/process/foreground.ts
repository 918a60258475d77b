/** Detects when a foreground process is asked to stop, and ensures that it exits. */

const PARENT_POLL_MS = 250;
const LINGER_MS = 30_000;

/** Resolves at SIGINT, SIGTERM or SIGHUP. */
export function onceAskedToStop(): Promise<void> {
  return new Promise<void>((resolve) => {
    process.once('SIGINT', resolve);
    // Keep handling SIGTERM after the first one, so that a second `strata stop` does not kill the process during its
    // shutdown.
    process.on('SIGTERM', resolve);
    process.once('SIGHUP', resolve); // SIGHUP means that the terminal was closed.
    if (['start', 'npx'].includes(process.env['npm_lifecycle_event'] ?? '')) onceParentIsGone(resolve);
  });
}

/** Forces the process to exit after a delay, in case a socket or timer that outlived the shutdown keeps it running. */
export function exitIfLingering(): void {
  setTimeout(() => {
    console.error(`error during shutdown: exiting with open resources: ${process.getActiveResourcesInfo().join(', ')}`);
    process.exit();
  }, LINGER_MS).unref();
}

/**
 * Calls back when the parent process exits. On SIGTERM, npm exits without forwarding the signal, but stopping `npm
 * start` or `npx` should stop Strata.
 */
function onceParentIsGone(callback: () => void): void {
  const parent = process.ppid;
  const timer = setInterval(() => {
    if (process.ppid === parent) return;
    clearInterval(timer);
    callback();
  }, PARENT_POLL_MS);
  timer.unref(); // This polling timer must not keep the process alive after Strata has stopped or failed to start.
}
