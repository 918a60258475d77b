/**
 * The sign-in routes, which issue an API key and need none themselves (api/access/sign-in.ts). Because anyone can call
 * them, their request rate, body size and memory use are limited.
 *
 * A single sign-on attempt is stored only in an encrypted cookie. The provider's response is therefore valid only in
 * the browser that began the attempt, and a failover does not interrupt the attempt.
 */
import type { FastifyInstance, FastifyReply, FastifyRequest } from 'fastify';
import {
  type Session,
  type SignInBody,
  type SignInPath,
  type SignInResponse,
  SSO_CALLBACK_PATH,
} from '../../../api/access/sign-in.ts';
import { object } from '../../../api/v2/json-schema.ts';
import { StrataError } from '../../../base/errors.ts';
import { recordSignIn } from '../../audit/request-audit.ts';
import type { Control } from '../../control.ts';
import type { ControlContext } from '../../core/context.ts';
import type { ApiKeyRow, UserRow } from '../../metadata/metadata.ts';
import type { Accounts } from '../accounts.ts';
import { claimProblems, readIdentity } from '../identity-claims.ts';
import { type Attempt, OfflineAccessRejected } from '../identity-provider.ts';
import { RateLimit } from '../rate-limit.ts';
import { LOGIN_LIFETIME_MS } from '../sessions.ts';

const BODY_LIMIT_BYTES = 16 * 1024;
const ATTEMPT_LIFETIME_SECONDS = 15 * 60;
/** How many tabs of one browser can sign in at the same time. */
const ATTEMPTS_MAX = 4;
const SEALED_FOR = 'single sign-on attempt';

/**
 * The schema of a request field that holds a secret. It has no length limit or pattern, because a validation error
 * would quote the secret.
 */
const secret = { type: 'string' } as const;
const host = { type: 'string', pattern: '^[\\w.-]{1,64}$', description: 'a host name' } as const;

type Via = 'invitation' | 'oidc' | 'link' | 'cli';
type OpenSession = (
  request: FastifyRequest,
  via: Via,
  user: UserRow | undefined,
  host?: string,
  creator?: ApiKeyRow,
) => Session;

interface StoredAttempt extends Attempt {
  readonly invitation?: string | undefined;
  readonly untilMs: number;
  /** Set once the provider has rejected the attempt's request for a refresh token. */
  readonly hasFailedOffline?: true;
}

export function registerSignIn(server: FastifyInstance, { context }: Control, accounts: Accounts): void {
  const { metadata } = context;
  const { sessions, invitations, identities, config } = accounts;
  const open: OpenSession = (request, via, user, hostName, creator) =>
    metadata.transaction(() => {
      const { id, key, name } = sessions.open(user, hostName, creator);
      recordSignIn(context.audit, request, { key: { id, name }, user, via });
      return { id, key };
    });

  server.register(async (routes) => {
    const limit = new RateLimit(context.now);
    routes.addHook('onRequest', async (request, reply) => {
      limit.admit(request.ip);
      reply.header('cache-control', 'no-store');
    });

    post(routes, '/console/sign-in/options', object({}), () => {
      const root = accounts.rootCertificate();
      return {
        ...(config.oidc && { sso_origin: config.publicUrl! }),
        ...(root && { root_certificate: root.toString() }),
      };
    });

    const withCode = object({ code: secret, host }, ['code']);
    post(routes, '/console/sign-in', withCode, ({ code }, request) => {
      const { user, creator } = sessions.useLink(code);
      return open(request, 'link', user, undefined, creator);
    });
    post(routes, '/console/invitation', withCode, ({ code }) => ({ name: invitations.userOf(code).name }));
    post(routes, '/console/invitation/accept', withCode, (body, request) =>
      metadata.transaction(() => {
        const { user: invited, creator } = invitations.accept(body.code);
        const user = identities.acceptWithoutProvider(invited, accounts.sso !== undefined);
        return open(request, 'invitation', user, body.host, creator);
      }),
    );

    post(routes, '/console/login', object({ host }, ['host']), (body, request) => {
      const { userCode, deviceCode } = sessions.beginLogin(body.host, request.ip);
      const path = `/#login=${userCode}`;
      return { device_code: deviceCode, user_code: userCode, path, expires_in: LOGIN_LIFETIME_MS / 1000 };
    });
    post(routes, '/console/login/poll', object({ device_code: secret }, ['device_code']), (body, request) => {
      const login = sessions.finishLogin(body.device_code);
      return login === undefined ? {} : open(request, 'cli', login.user, login.host, login.creator);
    });

    registerSingleSignOn(routes, context, accounts, open);
  });
}

function registerSingleSignOn(routes: FastifyInstance, context: ControlContext, accounts: Accounts, open: OpenSession) {
  const { metadata, secrets, now } = context;
  const { invitations, identities, sso } = accounts;
  const { publicUrl } = accounts.config;
  if (sso === undefined || publicUrl === undefined) return;
  const { config: oidc, provider } = sso;
  // The `__Host-` prefix of the cookie's name prevents other hosts in the same domain from setting this cookie.
  // Browsers allow that prefix only with HTTPS.
  const [cookie, flags] = publicUrl.startsWith('https:') ? ['__Host-strata-sso', '; Secure'] : ['strata-sso', ''];
  const store = (reply: FastifyReply, attempts: readonly StoredAttempt[]): void => {
    const value = secrets.seal(JSON.stringify(attempts.slice(0, ATTEMPTS_MAX)), SEALED_FOR).toString('base64url');
    const seconds = attempts.length === 0 ? 0 : ATTEMPT_LIFETIME_SECONDS;
    reply.removeHeader('set-cookie');
    reply.header('set-cookie', `${cookie}=${value}; Max-Age=${seconds}; Path=/; HttpOnly; SameSite=Lax${flags}`);
  };

  post(routes, '/console/sso', object({ invitation: secret }), async ({ invitation }, request, reply) => {
    if (invitation !== undefined) invitations.userOf(invitation);
    const earlier = attemptsOf(request, cookie, context);
    const { url, attempt } = await provider.begin(!earlier.some((each) => each.hasFailedOffline));
    const stored: StoredAttempt = { ...attempt, invitation, untilMs: now() + ATTEMPT_LIFETIME_SECONDS * 1000 };
    store(reply, [stored, ...earlier]);
    return { url };
  });

  routes.get(SSO_CALLBACK_PATH, (request, reply) => {
    const { search } = new URL(request.url, publicUrl);
    return reply.header('referrer-policy', 'no-referrer').redirect(`/#sso=${encodeURIComponent(search.slice(1))}`, 303);
  });

  post(routes, '/console/sso/finish', object({ query: secret }, ['query']), async ({ query }, request, reply) => {
    const attempts = attemptsOf(request, cookie, context);
    // Find the sign-in attempt by the response's `state`. If none matches, use any attempt: verification then fails.
    const attempt = attempts.find(({ state }) => state === new URLSearchParams(query).get('state')) ?? attempts[0];
    if (attempt === undefined) {
      throw new StrataError('unauthorized', 'this sign-in has expired, or began in another browser: sign in again');
    }
    const others = attempts.filter((each) => each !== attempt);
    store(reply, others);
    const { claims, refreshToken } = await provider.finish(query, attempt).catch((error: unknown) => {
      if (error instanceof OfflineAccessRejected) store(reply, [...others, { ...attempt, hasFailedOffline: true }]);
      throw error;
    });
    const identity = readIdentity(claims, oidc);
    const session = metadata.transaction(() => {
      const invited = attempt.invitation === undefined ? undefined : invitations.accept(attempt.invitation).user;
      const user = identities.signIn(identity, invited, refreshToken);
      return user && open(request, 'oidc', user);
    });
    if (session !== undefined) return session;
    const problem = `${identity.name.slice(0, 100)} is not in a group or domain that may sign in`;
    const causes = claimProblems(claims, oidc).map((cause) => ` (the identity provider ${cause})`);
    throw new StrataError('forbidden', `${problem}${causes.join('')}: ask an admin for an invitation`);
  });
}

/** Reads the unexpired single sign-on attempts from the request's encrypted cookie, newest first. */
function attemptsOf(request: FastifyRequest, cookie: string, { secrets, now }: ControlContext): StoredAttempt[] {
  const value = new RegExp(`(?:^|; *)${cookie}=([\\w-]+)`).exec(request.headers.cookie ?? '')?.[1] ?? '';
  try {
    const attempts = JSON.parse(secrets.open(Buffer.from(value, 'base64url'), SEALED_FOR)) as StoredAttempt[];
    return attempts.filter(({ untilMs }) => untilMs > now());
  } catch {
    return []; // The cookie is missing or forged.
  }
}

function post<Path extends SignInPath>(
  routes: FastifyInstance,
  path: Path,
  body: object,
  handler: (
    body: SignInBody<Path>,
    request: FastifyRequest,
    reply: FastifyReply,
  ) => SignInResponse<Path> | Promise<SignInResponse<Path>>,
): void {
  routes.post(path, { bodyLimit: BODY_LIMIT_BYTES, schema: { body } }, (request, reply) =>
    handler(request.body as SignInBody<Path>, request, reply),
  );
}
