/** A raw Postgres protocol session, in which a test sends every message and sees every response. */
import { connect, type Socket } from 'node:net';
import { ScramClient } from '../../src/postgres/scram.ts';
import {
  cstring,
  encodeMessage,
  encodeStartupPacket,
  MessageReader,
  type WireMessage,
} from '../../src/postgres/wire.ts';

export interface RawAddress {
  readonly port: number;
  /** A host name, or the directory of a Unix socket. */
  readonly host: string;
  readonly password: string;
  readonly parameters: Readonly<Record<string, string>>;
}

export class RawSession {
  readonly socket: Socket;
  readonly #reader = new MessageReader();
  readonly #received: WireMessage[] = [];
  #wake: () => void = () => {};
  #isClosed = false;
  /** Payload of BackendKeyData. */
  cancelKey: Buffer = Buffer.alloc(0);

  private constructor(socket: Socket) {
    this.socket = socket;
    socket.on('data', (chunk: Buffer) => {
      this.#reader.push(chunk);
      try {
        for (let message = this.#reader.next(); message !== undefined; message = this.#reader.next()) {
          this.#received.push({ type: message.type, payload: Buffer.from(message.payload) });
        }
      } catch {
        socket.destroy(); // Disconnect if the server's data is not valid Postgres protocol.
      }
      this.#wake();
    });
    socket.on('error', () => socket.destroy());
    socket.on('close', () => {
      this.#isClosed = true;
      this.#wake();
    });
  }

  static async connect({ host, port, password, parameters }: RawAddress): Promise<RawSession> {
    const isDirectory = host.startsWith('/');
    const session = new RawSession(isDirectory ? connect(`${host}/.s.PGSQL.${port}`) : connect(port, host));
    session.socket.write(encodeStartupPacket(new Map(Object.entries(parameters))));
    const scram = new ScramClient(password);
    for (;;) {
      const message = await session.next();
      if (message === undefined || message.type === 'E') throw new Error(message?.payload.toString() ?? 'closed');
      const { type, payload } = message;
      if (type === 'Z') return session;
      if (type === 'K') session.cancelKey = payload;
      if (type !== 'R') continue;
      const kind = payload.readUInt32BE(0);
      if (kind === 10) {
        const first = Buffer.from(scram.first());
        const length = Buffer.alloc(4);
        length.writeUInt32BE(first.length);
        session.send(encodeMessage('p', cstring('SCRAM-SHA-256'), length, first));
      } else if (kind === 11) session.send(encodeMessage('p', scram.final(payload.toString('utf8', 4))));
    }
  }

  static connectTo(connectionString: string): Promise<RawSession> {
    const { hostname: host, port, username: user, password, pathname } = new URL(connectionString);
    const parameters = { user, database: pathname.slice(1) };
    return RawSession.connect({ host, port: Number(port), password: decodeURIComponent(password), parameters });
  }

  send(bytes: Buffer): void {
    this.socket.write(bytes);
  }

  /** Returns the next message, or undefined once the connection is closed. */
  async next(): Promise<WireMessage | undefined> {
    while (this.#received.length === 0) {
      if (this.#isClosed) return undefined;
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    return this.#received.shift();
  }

  /** Returns all messages up to the `readyCount`-th ReadyForQuery, or until the connection closes. */
  async until(readyCount: number): Promise<WireMessage[]> {
    const messages: WireMessage[] = [];
    for (let left = readyCount; left > 0;) {
      const message = await this.next();
      if (message === undefined) break;
      messages.push(message);
      if (message.type === 'Z') left--;
    }
    return messages;
  }

  close(): void {
    this.socket.destroy();
  }
}
