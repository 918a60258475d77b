/**
 * A TCP proxy between an HTTP client and its server that injects faults into chosen requests, to test how the client
 * handles network and server failures. Its only assumption about HTTP is that a client sends each request line at the
 * start of a chunk.
 */
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import type { AddressInfo, Server, Socket } from 'node:net';
import { resetSocket } from '../reset-socket.ts';

export type ProxyFault =
  /** The connection breaks before the server receives anything. */
  | { readonly kind: 'refuse' }
  /** The connection breaks after `afterBytes` bytes of the request. */
  | { readonly kind: 'cut-request'; readonly afterBytes: number }
  /** The server executes the request, but the connection breaks before the response arrives. */
  | { readonly kind: 'lose-reply' }
  /** The connection breaks after `afterBytes` bytes of the response, including headers. */
  | { readonly kind: 'cut-reply'; readonly afterBytes: number }
  /** One bit of the response body is flipped, at offset `atBodyByte`. */
  | { readonly kind: 'damage-reply'; readonly atBodyByte: number }
  /** The response is delayed. */
  | { readonly kind: 'slow'; readonly delayMs: number }
  /** The fault proxy leaves the connection open and never responds. */
  | { readonly kind: 'hang' }
  /** The fault proxy responds with an S3 error of this HTTP status and code, without contacting the server. */
  | { readonly kind: 'answer'; readonly status: number; readonly code: string }
  /** The proxy responds with a captive portal's HTML page and HTTP 200. */
  | { readonly kind: 'page' };

export class FaultProxy {
  readonly port: number;
  /** The HTTP request lines that the fault proxy has received, in order of arrival. */
  readonly requests: string[] = [];
  /** Chooses the fault for a request, given its request line, such as `PUT /bucket/name?query HTTP/1.1`. */
  chooseFault: (requestLine: string, head: string) => ProxyFault | undefined = () => undefined;
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();

  private constructor(server: Server, target: { readonly host: string; readonly port: number }) {
    this.#server = server;
    this.port = (server.address() as AddressInfo).port;
    server.on('connection', (client) => this.#relay(client, connect(target.port, target.host)));
  }

  static async start(targetUrl: string): Promise<FaultProxy> {
    const { hostname, port } = new URL(targetUrl);
    const server = createServer().listen(0, '127.0.0.1');
    await once(server, 'listening');
    return new FaultProxy(server, { host: hostname, port: Number(port) });
  }

  get url(): string {
    return `http://127.0.0.1:${this.port}`;
  }

  /** Injects the fault into only the first request whose line matches. */
  failOnce(pattern: RegExp, fault: ProxyFault): void {
    let isDone = false;
    this.chooseFault = (line) => {
      if (isDone || !pattern.test(line)) return undefined;
      isDone = true;
      return fault;
    };
  }

  async stop(): Promise<void> {
    const closed = once(this.#server, 'close');
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
    await closed;
  }

  #relay(client: Socket, server: Socket): void {
    let fault: ProxyFault | undefined;
    let requestBytes = 0;
    let replyBytes = 0;
    let headerEnd: number | undefined;
    const breakOff = (): void => {
      client.destroy();
      server.destroy();
    };
    for (const socket of [client, server]) {
      this.#sockets.add(socket);
      socket.setNoDelay(true);
      socket.on('error', breakOff).on('close', () => {
        this.#sockets.delete(socket);
        // A server may close the connection after its response, which is still being delayed.
        if (socket === server && fault?.kind === 'slow') setTimeout(() => client.end(), fault.delayMs);
        else breakOff();
      });
    }
    client.on('data', (chunk: Buffer) => {
      const line = requestLine(chunk);
      if (line !== undefined) {
        this.requests.push(line);
        fault = this.chooseFault(line, chunk.toString('latin1', 0, 4096));
        requestBytes = 0;
        replyBytes = 0;
        headerEnd = undefined;
      }
      if (fault?.kind === 'refuse') return breakOff();
      if (fault?.kind === 'hang') return;
      if (fault?.kind === 'answer') {
        client.end(answer(fault.status, fault.code));
        return;
      }
      if (fault?.kind === 'page') {
        client.end(`HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: ${PAGE.length}\r\n\r\n${PAGE}`);
        return;
      }
      if (fault?.kind === 'cut-request' && requestBytes + chunk.length >= fault.afterBytes) {
        server.end(chunk.subarray(0, fault.afterBytes - requestBytes));
        client.destroy();
        return;
      }
      requestBytes += chunk.length;
      server.write(chunk);
    });
    server.on('data', (chunk: Buffer) => {
      if (isContinue(chunk)) {
        client.write(chunk);
        return;
      }
      if (fault?.kind === 'lose-reply') return breakOff();
      if (fault?.kind === 'cut-reply' && replyBytes + chunk.length >= fault.afterBytes) {
        client.write(chunk.subarray(0, fault.afterBytes - replyBytes), () => resetSocket(client));
        server.destroy();
        return;
      }
      if (fault?.kind === 'damage-reply') {
        if (headerEnd === undefined && chunk.includes('\r\n\r\n')) {
          headerEnd = replyBytes + chunk.indexOf('\r\n\r\n') + 4;
        }
        const at = (headerEnd ?? Infinity) + fault.atBodyByte - replyBytes;
        if (at >= 0 && at < chunk.length) chunk[at]! ^= 1;
      }
      replyBytes += chunk.length;
      if (fault?.kind === 'slow') setTimeout(() => client.write(chunk), fault.delayMs);
      else client.write(chunk);
    });
  }
}

const PAGE = '<html><body>Sign in to the network</body></html>';

function requestLine(chunk: Buffer): string | undefined {
  return /^(?:GET|HEAD|PUT|POST|DELETE) \S+ HTTP\/1\.1(?=\r\n)/.exec(chunk.toString('latin1', 0, 4096))?.[0];
}

function isContinue(chunk: Buffer): boolean {
  return chunk.toString('latin1', 0, 12) === 'HTTP/1.1 100';
}

function answer(status: number, code: string): string {
  const body =
    `<?xml version="1.0" encoding="UTF-8"?><Error><Code>${code}</Code><Message>by the ` + 'proxy</Message></Error>';
  const headers = `Content-Type: application/xml\r\nContent-Length: ${body.length}\r\nConnection: close`;
  return `HTTP/1.1 ${status} Fault\r\n${headers}\r\n\r\n${body}`;
}
