import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { StrataError } from '../base/errors.ts';
import { serveRpc } from '../base/net/rpc.ts';
import { identityOf, signToken } from '../base/trust/identity.test-data.ts';
import type { Admission, EndpointRequest, RoleLogin, RunningCompute, WakeService } from './wake.ts';
import { WakeClient, wakeMethods } from './wake-rpc.ts';

const SECRET = randomBytes(32);
const REQUEST: EndpointRequest = {
  endpointId: 'ep-one',
  serverAddress: '127.0.0.1',
  clientAddress: '127.0.0.1',
};

/**
 * A fake `WakeService` whose wakes complete only when the test answers them. It counts the clients that are still
 * connecting.
 */
class SlowService implements WakeService {
  readonly sent: string[] = [];
  entering = 0;
  readonly #answers: ((error?: StrataError) => void)[] = [];

  wake(request: EndpointRequest, signal: AbortSignal): Promise<Admission> {
    this.entering++;
    const settled = once(() => this.entering--);
    return new Promise((resolve, reject) => {
      const fail = (error: StrataError): void => {
        settled();
        reject(error);
      };
      signal.addEventListener('abort', () => fail(new StrataError('unavailable', 'gone')));
      const admission: Admission = {
        endpointId: request.endpointId ?? '',
        socketPath: '/s',
        tlsClients: 'local',
        settled,
      };
      this.#answers.push((error) => (error === undefined ? resolve(admission) : fail(error)));
    });
  }

  async roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin> {
    return { verifier: [endpointId, user, database].join(), isAdmitted: true, settingsId: '', maxConnections: 100 };
  }

  computeOf(processId: number): Promise<RunningCompute | undefined> {
    const isKnown = processId === 7;
    return Promise.resolve(isKnown ? { endpointId: 'ep-one', socketPath: '/s', tlsClients: 'local' } : undefined);
  }

  personalLogin(): Promise<undefined> {
    return Promise.resolve(undefined);
  }

  shardState(): Promise<never> {
    return Promise.reject(new Error('not sharded'));
  }

  async sendWal(endpointId: string): Promise<void> {
    this.sent.push(endpointId);
  }

  answer(error?: StrataError): void {
    this.#answers.shift()?.(error);
  }
}

function once(work: () => void): () => void {
  let isDone = false;
  return () => {
    if (!isDone) work();
    isDone = true;
  };
}

async function serve(context: TestContext): Promise<{ service: SlowService; client: WakeClient }> {
  const service = new SlowService();
  const methods = wakeMethods(Promise.resolve(service));
  const server = await serveRpc({ host: '127.0.0.1', port: 0, identity: await identityOf(SECRET, 'control'), methods });
  const token = await signToken(SECRET, { scope: 'proxy' });
  const client = new WakeClient({ host: '127.0.0.1', port: server.port, token });
  context.after(async () => {
    await client.close();
    await server.close();
  });
  return { service, client };
}

async function until(condition: () => boolean): Promise<void> {
  for (let wait = 0; !condition(); wait++) {
    assert(wait < 500, 'it comes to be in time');
    await sleep(10);
  }
}

test('an admitted client counts as still logging in until the proxy calls settled()', async (context) => {
  const { service, client } = await serve(context);
  const waking = client.wake(REQUEST, new AbortController().signal);
  await until(() => service.entering === 1);
  service.answer();
  const admission = await waking;
  assert.equal(admission.socketPath, '/s');
  assert.equal(service.entering, 1);
  admission.settled();
  admission.settled();
  await until(() => service.entering === 0);
});

test('computeOf finds a compute by the process ID of one of its backends', async (context) => {
  const { client } = await serve(context);
  assert.equal((await client.computeOf(7))?.endpointId, 'ep-one');
  assert.equal(await client.computeOf(8), undefined);
});

test('a sendWal RPC call passes the endpoint ID to the wake service', async (context) => {
  const { service, client } = await serve(context);
  await client.sendWal('ep-one');
  assert.deepEqual(service.sent, ['ep-one']);
});

test('the wake RPC client gets the error code and message of a failed wake', async (context) => {
  const { service, client } = await serve(context);
  const waking = client.wake(REQUEST, new AbortController().signal);
  await until(() => service.entering === 1);
  service.answer(new StrataError('not-found', 'endpoint "ep-one" does not exist'));
  await assert.rejects(waking, { code: 'not-found', message: 'endpoint "ep-one" does not exist' });
});

test('the wake service releases a client whose wake is aborted or whose proxy disconnects', async (context) => {
  const { service, client } = await serve(context);
  const leaving = new AbortController();
  const waking = client.wake(REQUEST, leaving.signal);
  await until(() => service.entering === 1);
  leaving.abort();
  await assert.rejects(waking);
  await until(() => service.entering === 0);
  const inside = client.wake(REQUEST, new AbortController().signal);
  const waiting = client.wake(REQUEST, new AbortController().signal);
  waiting.catch(() => {});
  await until(() => service.entering === 2);
  // Complete the wake `inside`. That takes two `answer` calls, because the fake service completes wakes in order, and
  // the first call goes to the wake that this test aborted earlier.
  service.answer();
  service.answer();
  await inside;
  await client.close();
  await until(() => service.entering === 0);
});
