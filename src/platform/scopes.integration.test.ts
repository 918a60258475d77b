/**
 * Tests which token scopes each operation accepts, against real servers with TLS. The protocols that a compute's
 * Postgres uses are tested through the relay.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { Client, type DatabaseError } from 'pg';
import { assertScopes, TARGET } from '../../test/harness/scope-table.ts';
import { PageClient } from '../api/pages.ts';
import { SafekeeperConnection } from '../api/safekeeper.ts';
import { decodeJson, encodeFeedback, encodeJson, type ErrorBody, FRAME } from '../api/safekeeper-protocol.ts';
import { type ErrorCode, StrataError } from '../base/errors.ts';
import { createLog } from '../base/log.ts';
import { RpcClient, serveRpc } from '../base/net/rpc.ts';
import type { TokenHolder } from '../base/trust/credentials.ts';
import { Identity } from '../base/trust/identity.ts';
import { tlsIssuer } from '../base/trust/identity.test-data.ts';
import type { Role } from '../base/trust/scopes.ts';
import { startStorageRelay } from '../compute/relay/storage-relay.ts';
import { NO_CONFIGURATION } from '../consensus/configuration.ts';
import { runPageserver } from '../pageserver/main.ts';
import { PAGESERVER_METHODS } from '../pageserver/serve/method-scopes.ts';
import { runSafekeeper } from '../safekeeper/main.ts';
import { METHOD_SCOPES, type SafekeeperStream, STREAM_SCOPES } from '../safekeeper/operation-scopes.ts';
import { supervisorMethods } from './services.ts';

const CONTROL = ['control'] as const;
const READERS = ['control', 'timeline-read', 'timeline-write'] as const;
const WRITERS = ['control', 'timeline-write'] as const;

const host = '127.0.0.1';
const log = createLog({ name: 'test', level: 'silent' });
const root = mkdtempSync(join(tmpdir(), 'strata-scopes-'));
const issuer = await tlsIssuer(Buffer.alloc(32, 7));
const as = async (role: Role) => ({ host, log, identity: new Identity(await issuer.credentials(role)) });
const safekeeper = await runSafekeeper({ ...(await as('safekeeper')), nodeId: 1, dataDir: join(root, 'sk'), port: 0 });
const address = { host, port: safekeeper.port };
const pageserver = await runPageserver({
  ...(await as('pageserver')),
  ...{ dataDir: join(root, 'pageserver'), rpcPort: 0, pagePort: 0, safekeepers: [] },
});
const relay = await startStorageRelay(await as('agent'));
relay.point(TARGET.timelineId, [{ host, port: pageserver.pagePort }, address]);
const clients = new Map<string, RpcClient>();

after(async () => {
  await Promise.all([...clients.values()].map((client) => client.close()));
  await Promise.all([relay.close(), pageserver.close(), safekeeper.close()]);
  rmSync(root, { recursive: true });
});

/** Makes an RPC call, reusing one connection per server and token. */
function call(role: Role, port: number, method: string, token: TokenHolder, own?: TokenHolder): Promise<unknown> {
  const key = `${port} ${token.token}`;
  if (!clients.has(key)) clients.set(key, new RpcClient({ host, port, role, token }));
  return clients.get(key)!.call(method, { ...TARGET, safekeepers: [] }, own === undefined ? {} : { token: own });
}

/** Sends frames to a safekeeper, and resolves at the first response frame that is not an error. */
async function askSafekeeper(token: TokenHolder, ...frames: readonly Buffer[]): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<ErrorBody | undefined>();
  const connection = new SafekeeperConnection(
    { address, token },
    {
      onFrame: ({ type, payload }) =>
        resolve(type === FRAME.response ? (decodeJson(payload) as { error?: ErrorBody }).error : undefined),
      onClose: reject,
    },
  );
  connection.write(...frames);
  const error = await promise.finally(() => connection.close());
  if (error !== undefined) throw new StrataError(error.code as ErrorCode, error.message);
}

const request = (method: string): Buffer =>
  encodeJson(FRAME.request, { id: 1, method, params: { ...TARGET, configuration: NO_CONFIGURATION } });
const forEach = <T>(names: string, scopes: T): Record<string, T> =>
  Object.fromEntries(names.split(/\s+/).map((name) => [name, scopes]));

test('each pageserver method accepts only the permitted token scopes', async () => {
  const expected = {
    ...forEach(
      `timelineIdentity timelineStatus waitLsn standbyStart basebackup chooseBase dataSize leaseLsn releaseLsn
       getPages`,
      READERS,
    ),
    ...forEach(
      `createTimeline setSafekeepers inspectImport importTimeline importUpgrade importProgress cancelImport deleteTimeline
       receiveBackup importBackup discardBackup
       listTimelines resolveLsn lsnForTimestamp timestampOfLsn lastCommitLsn setRetention
       collectGarbage changes changedRows commonLsn openSince storageSizes objectStoreStatus repairLayer
       restoreObjects flush listCommits countWrites findCommit findRemoval stopSearch`,
      CONTROL,
    ),
  };
  const table = { issuer, operations: PAGESERVER_METHODS, expected };
  const { rpcPort } = pageserver;
  const { identity } = await as('control');
  // Garbage collection refuses to run shortly after the pageserver's start. Ignore that error, which is unrelated to
  // token scopes.
  const unlessTooSoon = (error: Error): void => {
    if (!error.message.startsWith('cannot collect garbage')) throw error;
  };
  await assertScopes({
    ...table,
    attempt: (name, token) => call('pageserver', rpcPort, name, token).catch(unlessTooSoon),
  });
  await assertScopes({
    ...table,
    attempt: (name, token) => call('pageserver', rpcPort, name, identity, token).catch(unlessTooSoon),
  });
});

test('the page service accepts only the permitted token scopes', async () => {
  await assertScopes({
    issuer,
    operations: ['pages'],
    expected: { pages: READERS },
    // The page protocol has one status for all errors, so use the error message to recognize a rejected token. A
    // request with an accepted token fails too, but with a message that the test's timeline does not exist.
    attempt: (_, { token }) =>
      PageClient.connect({ ...relay.pageAddress, token, timelineId: TARGET.timelineId }).catch((error: Error) => {
        if (/needs scope|not for timeline/.test(error.message)) throw new StrataError('forbidden', error.message);
        assert.match(error.message, new RegExp(`timeline ${TARGET.timelineId}`));
      }),
  });
});

test('each safekeeper stream accepts only the permitted token scopes', async () => {
  const read = (more: object) => (token: TokenHolder) =>
    askSafekeeper(token, encodeJson(FRAME.read, { ...TARGET, fromLsn: 0, ...more }));
  const greeting = { ...TARGET, startLsn: 1 << 24, pgVersion: 17, systemId: '1' };
  const attempts: Record<SafekeeperStream, (token: TokenHolder) => Promise<unknown>> = {
    propose: (token) => askSafekeeper(token, encodeJson(FRAME.greeting, greeting)),
    read: read({}),
    readUncommitted: read({ term: 1 }),
    readForRebuild: read({ isRebuild: true }),
    watch: (token) => askSafekeeper(token, encodeJson(FRAME.watch, {})),
    feedback: (token) => askSafekeeper(token, encodeFeedback([]), request('none')),
    replication: async ({ token }) => {
      const client = new Client({ ...relay.safekeeperAddresses[0], user: TARGET.timelineId, password: token });
      const { code, message } = (await client.connect().catch((error: unknown) => error)) as DatabaseError;
      if (code === '28000') throw new StrataError('forbidden', message);
      assert.match(message, new RegExp(TARGET.timelineId));
    },
  };
  await assertScopes({
    issuer,
    operations: Object.keys(STREAM_SCOPES),
    expected: {
      propose: WRITERS,
      read: [...READERS, 'pageserver', 'safekeeper'],
      readUncommitted: WRITERS,
      readForRebuild: ['control', 'safekeeper'],
      watch: ['control', 'pageserver'],
      feedback: ['pageserver'],
      replication: READERS,
    },
    attempt: (stream, token) => attempts[stream as SafekeeperStream](token),
  });
});

test('each RPC method of a safekeeper accepts only tokens with a permitted scope', async () => {
  await assertScopes({
    issuer,
    operations: Object.keys(METHOD_SCOPES),
    expected: {
      ...forEach('status oldestWalLsn', READERS),
      resumePoint: WRITERS,
      ...forEach('walStatus offloadAgain list rebuildTimeline mendWal createTimeline configure', CONTROL),
      ...forEach('giveTimeline deleteTimeline storeWal', CONTROL),
    },
    attempt: (method, token) => askSafekeeper(token, request(method)),
  });
});

test('each RPC method of the supervisor accepts only tokens with a permitted scope', async (context) => {
  const unused = (): Promise<never> => Promise.reject(new Error('the scope was accepted'));
  const wakeService = unused();
  wakeService.catch(() => {});
  const generations = { next: unused, isLatest: unused };
  const methods = supervisorMethods({ generations, wakeService, certificateFor: unused });
  const server = await serveRpc({ ...(await as('control')), port: 0, methods });
  context.after(() => server.close());
  await assertScopes({
    issuer,
    operations: Object.keys(methods),
    expected: {
      ...forEach('nextGeneration isLatestGeneration', ['pageserver'] as const),
      ...forEach('admit keepAwake leave role personalLogin computeOf sendWal shardState certificate', [
        'proxy',
      ] as const),
      verifyWalKey: ['safekeeper'],
    },
    attempt: (method, token) => call('control', server.port, method, token),
  });
});
