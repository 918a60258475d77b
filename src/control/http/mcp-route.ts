/**
 * `/mcp` serves the Model Context Protocol (mcp/http.ts). The route only authenticates. Each tool then sends ordinary
 * API requests with the caller's key and address, and those are authorized and audited like any others.
 */
import type { FastifyInstance, FastifyRequest } from 'fastify';
import { ApiClient, type EncodedRequest } from '../../api/client/api-client.ts';
import { withRetryAfter } from '../../api/client/retry-after.ts';
import { RiskError } from '../../api/access/risks.ts';
import type { ErrorResponse } from '../../api/v2/values.ts';
import { type ErrorCode, errorTable, publicCode, StrataError } from '../../base/errors.ts';
import { isLocalUrl, LOOPBACK } from '../../base/net/addresses.ts';
import type { HttpEndpoint } from '../../mcp/http.ts';
import { UNSEEN } from '../access/seen-passwords.ts';
import type { Control } from '../control.ts';
import { remoteHostOf } from '../routes/answers.ts';

/** How often the key of a running request is checked again. */
const RECHECK_MS = 1000;

export function registerMcp(server: FastifyInstance, { apiKeys }: Control, isReady: () => boolean): void {
  let endpoint: Promise<HttpEndpoint> | undefined;
  const authenticate = ({ headers, ip }: FastifyRequest) => apiKeys.authenticate(headers.authorization, ip);
  server.route({
    method: ['GET', 'POST', 'DELETE'],
    url: '/mcp',
    exposeHeadRoute: false,
    async onRequest(request) {
      assertOrigin(request);
      if (!isReady()) throw new StrataError('unavailable', 'the platform is starting: try again in a moment');
      authenticate(request);
    },
    async handler(request, reply) {
      const { id: keyId } = authenticate(request);
      const ended = new AbortController();
      const revoked = new AbortController();
      const recheck = setInterval(() => {
        // A tool call has sent its error by now. End any other response, such as a stream of notifications.
        if (revoked.signal.aborted) return ended.abort();
        try {
          authenticate(request);
        } catch (error) {
          if (error instanceof StrataError && error.code === 'unauthorized') revoked.abort(error);
        }
      }, RECHECK_MS).unref();
      ended.signal.addEventListener('abort', () => clearInterval(recheck));
      reply.raw.once('close', () => ended.abort());
      if (request.socket.destroyed) ended.abort();
      const { method, body, ip } = request;
      const [api, unseenApi] = [new InProcessClient(request, {}), new InProcessClient(request, { [UNSEEN]: '1' })];
      const platform = { api, unseenApi, clientAddress: ip, remoteHost: remoteHostOf(request) };
      const headers = new Headers(Object.entries(request.headers).map(([name, value]) => [name, String(value)]));
      endpoint ??= import('../../mcp/http.ts').then(({ HttpEndpoint }) => new HttpEndpoint());
      return (await endpoint).serve({ method, headers, body, keyId, platform, ended, revoked: revoked.signal });
    },
  });
}

/**
 * Rejects cross-site requests from browsers. An Origin that matches Host is trusted only with HTTPS, because with DNS
 * rebinding both headers name the attacker's domain.
 */
function assertOrigin({ headers: { origin }, host }: FastifyRequest): void {
  if (origin === undefined || origin === `https://${host}`) return;
  const url = URL.parse(origin);
  if (url !== null && isLocalUrl(url)) return;
  throw new StrataError('forbidden', `the origin ${origin} may not use /mcp: use an MCP client outside the browser`);
}

/** Sends requests to this server without a socket, so that they have the address of the original request. */
class InProcessClient extends ApiClient {
  readonly #server: FastifyInstance;
  readonly #headers: Readonly<Record<string, string>>;
  readonly #remoteAddress: string;

  constructor({ server, headers, ip }: FastifyRequest, added: Readonly<Record<string, string>>) {
    super();
    this.#server = server;
    this.#headers = { ...added, authorization: headers.authorization! };
    this.#remoteAddress = ip;
  }

  protected async fetchJson({ method, path, body }: EncodedRequest): Promise<unknown> {
    const request = {
      ...{ method: method as 'GET', url: path, remoteAddress: this.#remoteAddress },
      // The tools open their own sessions from this machine, so they need connection strings that work here.
      headers: { ...this.#headers, host: LOOPBACK },
      ...(body !== undefined && { body: body as object }),
    };
    const { response } = await withRetryAfter(async () => {
      const response = await this.#server.inject(request);
      return { response, status: response.statusCode, retryAfter: response.headers['retry-after'] };
    });
    if (response.statusCode === 204) return undefined;
    const content = response.json<ErrorResponse>();
    if (response.statusCode < 300) return content;
    if (content.risks !== undefined) throw new RiskError(content.risks);
    const code = (Object.keys(errorTable) as ErrorCode[]).find((each) => publicCode(each) === content.code);
    throw new StrataError(code ?? 'internal', content.message);
  }
}
