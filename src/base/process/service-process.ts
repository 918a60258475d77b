/**
 * The protocol between the supervisor and a service that runs as its child process (pageserver, safekeeper):
 * - The configuration is one line of JSON on standard input. It is not in the arguments, because it contains secrets.
 * - When the service is ready, it writes a JSON object as one line to standard output. If it cannot start, it writes
 *   FAILED followed by the reason as a JSON string, and exits.
 * - A STOP line requests a clean stop. The service then answers no more pings, so that a stuck stop is noticed.
 * - Standard input stays open while the service runs. If it closes, the supervisor has died, and the service kills
 *   itself. The service has its own Unix session, so a SIGKILL to the supervisor's process group does not reach it.
 * - The service responds to each PING line with an ALIVE line, which shows that it is not stuck.
 * - The service responds to a METRICS line with METRICS followed by its metrics (metrics.ts) as JSON.
 * - A line that begins with CREDENTIALS carries JSON credentials that replace those of the configuration.
 * - A line that begins with STORE carries a number and a `StorePlace` as JSON. Once the service follows that place, it
 *   responds with STORE and the number.
 * - The service only reports a SIGTERM, as an ASKED line. A SIGTERM to all processes must not stop the services before
 *   the Postgres servers that need them, and only the supervisor knows whether all or one service were signalled. For
 *   the same reason, the service ignores SIGINT and SIGHUP.
 */
import { flushCompileCache } from 'node:module';
import { createInterface } from 'node:readline';
import { toStrataError } from '../errors.ts';
import { ignoreOutputErrors } from '../log-writer.ts';
import { type Metric, readCounted } from '../metrics.ts';
import type { StorePlace } from '../store-access.ts';
import type { Credentials } from '../trust/credentials.ts';
import { Identity } from '../trust/identity.ts';
import { setHeapGrowth } from './heap-growth.ts';
import { type IdleHooks, freeMemoryWhenIdle } from './idle-memory.ts';

export const PING = 'ping';
export const ALIVE = 'alive';
export const ASKED = 'asked';
export const STOP = 'stop';
export const FAILED = 'failed';
export const METRICS = 'metrics';
export const CREDENTIALS = 'credentials';

export const STORE = 'store';

export type StoreFollower = (place: StorePlace) => Promise<void>;

export interface ServiceHandle {
  /**
   * Returns the service's additional metrics, which are computed when the supervisor asks for them instead of being
   * recorded continuously.
   */
  metrics?(): readonly Metric[];
  readonly resting?: IdleHooks;
  close(): Promise<void>;
}

/**
 * Runs the service until it is asked to stop or the supervisor exits. `ready` is sent to the supervisor once the
 * service has started. A service must call `followStore` before it writes to the object store, which may be held.
 */
export async function runServiceProcess<Config extends { readonly credentials: Credentials }>(
  start: (
    config: Config,
    identity: Identity,
    followStore: (follower: StoreFollower) => void,
  ) => Promise<{ service: ServiceHandle; ready: Readonly<Record<string, unknown>> }>,
): Promise<void> {
  const say = (line: string): void => void process.stdout.write(`${line}\n`);
  // Ignore failed writes to the supervisor. If it has exited, the end of standard input stops the service.
  ignoreOutputErrors();
  let isReady = false;
  let isAsked = false;
  process.on('SIGTERM', () => {
    isAsked = true;
    if (isReady) say(ASKED);
  });
  process.on('SIGINT', () => {});
  process.on('SIGHUP', () => {});
  const lines = createInterface({ input: process.stdin });
  let isStopping = false;
  const stopping = new Promise<void>((resolve) => {
    lines.on('line', (line) => {
      isStopping ||= line === STOP;
      if (isStopping) resolve();
    });
  });
  let identity: Identity | undefined;
  // This listener is registered first, because a CREDENTIALS line may arrive in the same chunk as the configuration.
  lines.on('line', (line) => {
    if (!line.startsWith(`${CREDENTIALS} {`)) return;
    const credentials = JSON.parse(line.slice(CREDENTIALS.length)) as Credentials;
    (identity ??= new Identity(credentials)).update(credentials);
  });
  const follower = Promise.withResolvers<StoreFollower>();
  lines.on('line', (line) => {
    if (!line.startsWith(`${STORE} [`)) return;
    const [id, place] = JSON.parse(line.slice(STORE.length)) as [number, StorePlace];
    // A failure ends the process, and its successor starts with the new place.
    void follower.promise.then((follow) => follow(place)).then(() => say(`${STORE} ${id}`));
  });
  const config = await new Promise<Config>((resolve) => {
    lines.once('line', (line) => {
      try {
        resolve(JSON.parse(line) as Config);
      } catch {
        refuse();
      }
    });
    lines.once('close', refuse);
    if (process.stdin.isTTY) refuse();
  });
  lines.off('close', refuse).once('close', () => process.kill(process.pid, 'SIGKILL'));
  identity ??= new Identity(config.credentials);
  let metrics: ServiceHandle['metrics'];
  lines.on('line', (line) => {
    if (line === PING && !isStopping) say(ALIVE);
    else if (line === METRICS) say(`${METRICS} ${JSON.stringify([...readCounted(), ...(metrics?.() ?? [])])}`);
  });
  const { service, ready } = await start(config, identity, follower.resolve).catch((error: unknown) => {
    say(`${FAILED} ${JSON.stringify(toStrataError(error).message)}`);
    throw error;
  });
  flushCompileCache();
  setHeapGrowth(process.argv[2] ?? '');
  metrics = service.metrics?.bind(service);
  freeMemoryWhenIdle(service.resting);
  say(JSON.stringify(ready));
  isReady = true;
  if (isAsked) say(ASKED);
  await stopping;
  await service.close();
  process.exit(0);
}

/** Exits with a hint, because the service was started by a user rather than by the supervisor. */
function refuse(): never {
  const [name = 'this'] = process.argv.slice(2);
  process.stderr.write(
    `strata: ${name} is an internal service: run "strata start" to start all services, or "strata --help" ` +
      `to list the commands\n`,
  );
  process.exit(2);
}
