/**
 * The process of a private test platform, which `startStrata` launches. Several workers may launch one at once: the
 * process that locks `sessions/` serves them all, and the others exit. Each prints a line once the socket is listening.
 *
 * The platform stops when its last session calls `close`, or shortly after its last connection has ended. It also stops
 * when its directory is deleted, as by `npm ci`, because it would then conflict with the next platform at that path.
 */
import { once } from 'node:events';
import { existsSync, openSync, rmSync } from 'node:fs';
import { createServer, type Server, type Socket } from 'node:net';
import { join } from 'node:path';
import { type DirectoryLock, lockDirectory } from '../../base/disk/directory-lock.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { ignoreOutputErrors } from '../../base/log-writer.ts';
import { exitIfLingering, onceAskedToStop } from '../../base/process/foreground.ts';
import { unprivilegedUser } from '../../compute/process/installation.ts';
import type { Session } from '../../library/broker/session.ts';
import {
  connectToPlatform,
  type JoinRequest,
  serveCalls,
  SESSIONS_DIRECTORY,
  socketPath,
} from '../../library/session-socket.ts';
import { assertKind, assertNoClusterRole, openPlatformDirectory } from '../../orchestration/host/platform-directory.ts';
import type { PrivatePlatform } from './private-platform.ts';

/**
 * How long the Strata platform that the test library starts keeps running after its last connection has closed. Test
 * files that run one after another in separate processes can thus reuse it.
 */
const LINGER_MS = 2_000;
const LOCK_POLL_MS = 50;
const DELETION_POLL_MS = 500;
/**
 * How long to wait for the lock on the test platform's directory, which a previous platform holds while it is still
 * stopping.
 */
const LOCK_WAIT_MS = 60_000;

export async function runPrivatePlatform(requestText = ''): Promise<void> {
  ignoreOutputErrors();
  try {
    const request = JSON.parse(requestText) as JoinRequest;
    assertNoClusterRole(request.dataDir);
    assertKind(request.dataDir, 'test');
    const { path } = openPlatformDirectory(request.dataDir, unprivilegedUser());
    const lock = await lockUnlessServed(path);
    if (lock === undefined) console.log('listening');
    else await run({ ...request, dataDir: path }).finally(() => lock.release());
    process.exit(0);
  } catch (error) {
    console.error(toStrataError(error).message);
    process.exit(1);
  }
}

async function lockUnlessServed(dataDir: string): Promise<DirectoryLock | undefined> {
  const deadlineMs = performance.now() + LOCK_WAIT_MS;
  for (;;) {
    try {
      return await lockDirectory(join(dataDir, SESSIONS_DIRECTORY), LOCK_POLL_MS);
    } catch (error) {
      if (!(error instanceof StrataError) || performance.now() > deadlineMs) throw error;
    }
    if ((await connectToPlatform(dataDir))?.destroy() !== undefined) return undefined;
  }
}

async function run(request: JoinRequest): Promise<void> {
  const path = socketPath(openSync(join(request.dataDir, SESSIONS_DIRECTORY), 'r'));
  rmSync(path, { force: true });
  const server = createServer().listen(path);
  await once(server, 'listening');
  console.log('listening');
  const starting = import('./private-platform.ts').then((module) => module.startPrivatePlatform(request));
  // Ignore a failure to start the platform here. Each client session receives that error from `starting`.
  const started = starting.catch(() => undefined);
  await Promise.race([serveUntilUnused(server, starting), onceAskedToStop(), onceDeleted(path)]);
  server.close();
  const platform = await started;
  exitIfLingering();
  await platform?.stop();
}

function onceDeleted(path: string): Promise<void> {
  return new Promise((resolve) => setInterval(() => existsSync(path) || resolve(), DELETION_POLL_MS).unref());
}

function serveUntilUnused(server: Server, platform: Promise<PrivatePlatform>): Promise<void> {
  const unused = Promise.withResolvers<void>();
  const users = new Set<Socket>();
  let timer: NodeJS.Timeout | undefined;
  const linger = (): void => {
    clearTimeout(timer);
    timer = setTimeout(() => users.size === 0 && unused.resolve(), LINGER_MS);
  };
  platform.then(linger, linger);
  server.on('connection', (socket) => {
    let session: Session | undefined;
    users.add(socket);
    socket.once('close', () => {
      users.delete(socket);
      void session?.close();
      linger();
    });
    serveCalls(socket, async (method, args) => {
      if (method === 'join') {
        session = await (await platform).openSession(args[0] as JoinRequest);
        return undefined;
      }
      if (method !== 'close') return (session![method] as (...values: unknown[]) => Promise<unknown>)(...args);
      await session?.close();
      users.delete(socket);
      if (users.size > 0) return undefined;
      unused.resolve();
      // The last session has called `close`, so the platform now stops. Never respond to that call: the client waits
      // for this process to exit, which shows that the platform has stopped.
      return new Promise(() => {});
    });
  });
  return unused.promise;
}
