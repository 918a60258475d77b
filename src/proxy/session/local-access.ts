/**
 * The proxy's access to computes on a single machine. It wakes them through the control plane, and connects or hands
 * off clients through their Unix sockets.
 */
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { sendCancel } from '../../api/gateway/cancel.ts';
import { readCatalogSignals } from '../../api/files/catalog-signals.ts';
import type { EndpointRequest, PersonalLogin, PersonalRequest, RunningCompute, WakeService } from '../../api/wake.ts';
import type { NativeSockets } from '../native/native.ts';
import type { ComputeAccess, ComputeHandle, Passage } from './compute-access.ts';
import { handOff } from './handoff.ts';

export class LocalAccess implements ComputeAccess {
  readonly handsOver: ComputeAccess['handsOver'];
  readonly #wakeService: WakeService;
  readonly #sockets: NativeSockets | undefined;

  constructor(wakeService: WakeService, sockets: NativeSockets | undefined) {
    this.#wakeService = wakeService;
    this.#sockets = sockets;
    this.handsOver = sockets === undefined ? 'none' : 'all';
  }

  async admit(request: EndpointRequest, signal: AbortSignal): Promise<Passage> {
    const admission = await this.#wakeService.wake(request, signal);
    const { tlsClients, isStandIn = false, defaultEndpointId } = admission;
    return {
      compute: this.#handleOf(admission),
      tlsClients,
      isStandIn,
      defaultEndpointId,
      connect: () => connectUnix(admission.socketPath),
      handOver: (client, handoff) => handOff(this.#sockets!, client, admission, handoff),
      settled: () => admission.settled(),
    };
  }

  personalLogin(request: PersonalRequest): Promise<PersonalLogin | undefined> {
    return this.#wakeService.personalLogin(request);
  }

  /** The process ID in a cancel request identifies the compute, whose Postgres checks the secret. */
  async cancel(request: Buffer): Promise<void> {
    const compute = await this.#wakeService.computeOf(request.readUInt32BE(8));
    if (compute !== undefined) await sendCancel(compute.socketPath, request);
  }

  #handleOf({ endpointId, socketPath }: RunningCompute): ComputeHandle {
    return {
      endpointId,
      roleLogin: (user, database) => this.#wakeService.roleLogin(endpointId, user, database),
      shardState: (knownSchemaId) => this.#wakeService.shardState(endpointId, knownSchemaId),
      sendWal: () => this.#wakeService.sendWal(endpointId),
      cancel: (request) => sendCancel(socketPath, request),
      catalogVersion: () => readCatalogSignals(socketPath)?.version,
      poolSignals: () => ({ claimedDatabases: readCatalogSignals(socketPath)?.claimedDatabases ?? [], proxyCount: 1 }),
    };
  }
}

async function connectUnix(path: string): Promise<Socket> {
  const socket = connect(path);
  socket.on('error', () => socket.destroy());
  await once(socket, 'connect');
  return socket;
}
