/**
 * Serves the web console and its sign-in. tools/build-console.ts builds the files. `GET /` returns the page, and
 * `/console/…` its assets.
 *
 * Opening a one-time link consumes it and creates an API key, which the browser stores. The code is in the URL
 * fragment, which browsers do not send in requests.
 */
import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { extname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { FastifyInstance, FastifyReply } from 'fastify';
import { StrataError } from '../../base/errors.ts';
import type { ApiKeys } from '../core/api-keys.ts';

const BUILD_DIRECTORY = fileURLToPath(new URL('../../console/build/', import.meta.url));
const FILE_NAME = /^[\w-]+\.(?:js|css)$/;
const TYPES: Readonly<Record<string, string>> = {
  '.js': 'text/javascript; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
};
const LINK_LIFETIME_MS = 24 * 60 * 60 * 1000;
/** A console key that has been unused for this long is revoked, and its browser must sign in again. */
const KEY_LIFETIME_MS = 30 * 24 * 60 * 60 * 1000;
const KEY_NAME = 'console in a browser';

/** The unused one-time sign-in codes. They are held in memory, so a restart invalidates them. */
export class ConsoleLinks {
  readonly #keys: ApiKeys;
  readonly #now: () => number;
  /** The expiration time of each one-time sign-in code. */
  readonly #codes = new Map<string, number>();

  constructor(keys: ApiKeys, now: () => number) {
    this.#keys = keys;
    this.#now = now;
  }

  /** Creates a sign-in link, and returns its path relative to the API server's address. */
  create(): string {
    for (const [code, untilMs] of this.#codes) if (untilMs < this.#now()) this.#codes.delete(code);
    const code = randomBytes(18).toString('base64url');
    this.#codes.set(code, this.#now() + LINK_LIFETIME_MS);
    return `/#sign-in=${code}`;
  }

  /**
   * Exchanges a one-time console sign-in code for a new API key. Throws `unauthorized` if the code is used, expired or
   * unknown.
   */
  use(code: string): { readonly id: number; readonly key: string } {
    const untilMs = this.#codes.get(code) ?? 0;
    this.#codes.delete(code);
    if (untilMs < this.#now()) {
      throw new StrataError(
        'unauthorized',
        'this sign-in link was already used or has expired: run "strata console" to create a new one',
      );
    }
    for (const row of this.#keys.list()) {
      const lastUsedMs = row.last_used_at ?? row.created_at;
      if (row.name === KEY_NAME && lastUsedMs < this.#now() - KEY_LIFETIME_MS) this.#keys.revoke(row.id);
    }
    const { id, key } = this.#keys.create(KEY_NAME);
    return { id, key };
  }
}

export function registerConsole(server: FastifyInstance, links: ConsoleLinks): void {
  server.get('/', async (_request, reply) => {
    if (!existsSync(join(BUILD_DIRECTORY, 'index.html'))) {
      const isClone = import.meta.url.endsWith('.ts');
      const step = isClone ? 'run "npm ci" or "npm run build:console"' : 'install the package again';
      throw new StrataError('not-found', `the console is not built: ${step}`);
    }
    const nonce = randomBytes(16).toString('base64');
    const page = await readFile(join(BUILD_DIRECTORY, 'index.html'), 'utf8');
    return secured(reply, nonce)
      .header('cache-control', 'no-store')
      .type('text/html; charset=utf-8')
      .send(page.replace('{nonce}', nonce));
  });

  server.get<{ Params: { file: string } }>('/console/:file', async (request, reply) => {
    const { file } = request.params;
    if (!FILE_NAME.test(file) || !existsSync(join(BUILD_DIRECTORY, file))) {
      throw new StrataError('not-found', `console file ${file} does not exist: reload the page`);
    }
    const isCompressed = /\bgzip\b/.test(request.headers['accept-encoding'] ?? '');
    if (isCompressed) reply.header('content-encoding', 'gzip');
    return reply
      .type(TYPES[extname(file)]!)
      .header('cache-control', 'public, max-age=31536000, immutable')
      .header('vary', 'accept-encoding')
      .header('x-content-type-options', 'nosniff')
      .send(await readFile(join(BUILD_DIRECTORY, isCompressed ? `${file}.gz` : file)));
  });

  server.post<{ Body: { code?: unknown } | undefined }>('/console/sign-in', (request) => {
    const { code } = request.body ?? {};
    if (typeof code !== 'string') throw new StrataError('bad-request', 'the body must be {"code": "…"}');
    return links.use(code);
  });
}

/**
 * Sets the security headers. Scripts, styles and requests are limited to this server, and no site may frame the page.
 * The SQL editor uses the nonce for its inline styles.
 */
function secured(reply: FastifyReply, nonce: string): FastifyReply {
  const policy = {
    'default-src': "'none'",
    'script-src': "'self'",
    'style-src': `'self' 'nonce-${nonce}'`,
    'connect-src': "'self'",
    'img-src': "'self' data:",
    'base-uri': "'none'",
    'form-action': "'none'",
    'frame-ancestors': "'none'",
  };
  const text = Object.entries(policy).map(([name, value]) => `${name} ${value}`);
  return reply
    .header('content-security-policy', text.join('; '))
    .header('referrer-policy', 'no-referrer')
    .header('x-content-type-options', 'nosniff');
}
