/**
 * Makes a test process wait while the pipe to the runner is full. Node otherwise queues the output, and
 * `--test-force-exit` discards that queue, with the results of the last tests.
 */
for (const stream of [process.stdout, process.stderr]) {
  // Node has no public interface for this. A stream that writes to a file has no handle, and always blocks.
  (stream as { _handle?: { setBlocking(isBlocking: boolean): void } })._handle?.setBlocking(true);
}
