/** Notifies systemd that a `Type=notify` service is ready. Does nothing outside systemd. */
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

/** Notifies systemd of readiness. A failure is only logged, because a container may lack systemd's tools. */
export async function notifyReady(): Promise<void> {
  if (!process.env['NOTIFY_SOCKET']) return;
  try {
    // Use systemd-notify, because Node does not support Unix datagram sockets.
    await promisify(execFile)('systemd-notify', ['--ready']);
  } catch (error) {
    const why = error instanceof Error ? error.message.trim() : String(error);
    console.error(`could not notify systemd that the platform is ready: ${why}`);
  }
}
