/**
 * The contract between the supervisor and a service that runs as a child process (pageserver, safekeeper):
 *   - the configuration is one line of JSON on standard input (not in the arguments, as it holds secrets);
 *   - when the service is ready it writes one line of JSON to standard output;
 *   - standard input stays open for the service's life: its end asks for a clean stop, and comes too when the supervisor is gone;
 *   - each line PING that follows is answered by a line ALIVE, which shows that the service is not stuck;
 *   - a line METRICS is answered by a line that begins with METRICS, and then has what the service counts (metrics.ts) as JSON;
 *   - a line that begins with CREDENTIALS has, as JSON, credentials that replace those of the configuration;
 *   - SIGTERM is only passed on, as a line ASKED: one that reaches the whole process group must not stop the services before the Postgres that
 *     need them, and the supervisor knows which of the two it is. SIGINT (Ctrl-C) and SIGHUP (a terminal that closes) reach the group too and are the
 *     supervisor's alone.
 */
import { flushCompileCache } from 'node:module';
import { createInterface } from 'node:readline';
import { ignoreOutputErrors } from '../log-writer.ts';
import { type Metric, readCounted } from '../metrics.ts';
import type { Credentials } from '../trust/credentials.ts';
import { Identity } from '../trust/identity.ts';
import { type Resting, restWhenIdle } from './resting.ts';

export const PING = 'ping';
export const ALIVE = 'alive';
export const ASKED = 'asked';
export const METRICS = 'metrics';
export const CREDENTIALS = 'credentials';

export interface ServiceHandle {
  /** What is only looked at when somebody asks. */
  metrics?(): readonly Metric[];
  readonly resting?: Resting;
  close(): Promise<void>;
}

/** Runs the service until asked to stop or the supervisor is gone. `ready` is what the service tells the supervisor. */
export async function runServiceProcess<Config extends { readonly credentials: Credentials }>(
  start: (
    config: Config,
    identity: Identity,
  ) => Promise<{ service: ServiceHandle; ready: Readonly<Record<string, unknown>> }>,
): Promise<void> {
  const say = (line: string): void => void process.stdout.write(`${line}\n`);
  ignoreOutputErrors(); // If the supervisor is gone, the end of the input says so too.
  let isReady = false;
  let isAsked = false;
  process.on('SIGTERM', () => {
    isAsked = true;
    if (isReady) say(ASKED);
  });
  process.on('SIGINT', () => {});
  process.on('SIGHUP', () => {});
  const lines = createInterface({ input: process.stdin });
  const ended = new Promise<void>((resolve) => lines.once('close', resolve));
  let identity: Identity | undefined;
  // Registered first, because such a line may arrive in the same chunk as the configuration.
  lines.on('line', (line) => {
    if (!line.startsWith(`${CREDENTIALS} {`)) return;
    const credentials = JSON.parse(line.slice(CREDENTIALS.length)) as Credentials;
    (identity ??= new Identity(credentials)).update(credentials);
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
  lines.off('close', refuse);
  identity ??= new Identity(config.credentials);
  let metrics: ServiceHandle['metrics'];
  lines.on('line', (line) => {
    if (line === PING) say(ALIVE);
    else if (line === METRICS) say(`${METRICS} ${JSON.stringify([...readCounted(), ...(metrics?.() ?? [])])}`);
  });
  const { service, ready } = await start(config, identity);
  flushCompileCache();
  metrics = service.metrics?.bind(service);
  restWhenIdle(service.resting);
  say(JSON.stringify(ready));
  isReady = true;
  if (isAsked) say(ASKED);
  await ended;
  await service.close();
  process.exit(0);
}

/** Whoever started this is no supervisor, but a person as a rule. */
function refuse(): never {
  const [name = 'this'] = process.argv.slice(2);
  process.stderr.write(
    `strata: ${name} is an internal service: run "strata start" to start all services, or "strata --help" to list the commands\n`,
  );
  process.exit(2);
}
