/** Tests single sign-on with the ways in which real identity providers differ. It needs no browser and no Postgres. */
import assert from 'node:assert/strict';
import { after, before, beforeEach, test } from 'node:test';
import type { OidcConfig } from '../../../src/api/access/sign-in.ts';
import { undecidedPasswords } from '../../../src/control/access/withdrawn-passwords.ts';
import { createApiServer } from '../../../src/control/http/server.ts';
import { Accounts } from '../../../src/control/users/accounts.ts';
import { Users } from '../../../src/control/users/users.ts';
import { World } from '../../harness/fake-world.ts';
import { CLIENT, type Fault, TestProvider } from './identity-provider.ts';

const PUBLIC_URL = 'https://strata.example';
const BY_DOMAIN = { allowedGroups: [], allowedDomains: ['example.com'] };

let world: World;
let provider: TestProvider;

before(async () => {
  world = new World();
  provider = await TestProvider.listen();
  provider.serve(`${PUBLIC_URL}/console/sso/callback`);
});
beforeEach(() => {
  provider.fault = {};
  provider.removed.clear();
  provider.accounts.set('ada', { groups: ['staff'] });
});
after(async () => {
  provider.close();
  await world[Symbol.asyncDispose]();
});

/** Returns a browser for a Strata with this configuration. Each step resolves to an error message if it fails. */
function browserFor(config: Partial<OidcConfig> = {}, { control } = world) {
  const oidc: OidcConfig = {
    ...{ issuer: provider.issuer, clientId: CLIENT.client_id, clientSecret: CLIENT.client_secret },
    ...{ scopes: ['openid', 'email', 'profile'], groupsClaim: 'groups', roles: [] },
    ...{ allowedGroups: ['staff'], allowedDomains: [], ...config },
  };
  const accounts = new Accounts(control, { publicUrl: PUBLIC_URL, oidc });
  const server = createApiServer({ control, accounts, isReady: () => true });
  let [cookie, key] = ['', ''];
  const post = async (url: string, payload: object) => {
    const response = await server.inject({ method: 'POST', url, payload, headers: { cookie } });
    cookie = String(response.headers['set-cookie'] ?? cookie).split(';')[0]!;
    const body = response.json<{ url?: string; message?: string; key?: string }>();
    key = body.key ?? key;
    return body;
  };
  const begin = () => post('/console/sso', {});
  const finish = async ({ url, message }: Awaited<ReturnType<typeof begin>>): Promise<string> =>
    message ?? (await post('/console/sso/finish', { query: await authorize(url!) })).message ?? 'signed in';
  const signIn = async (fault: Fault = {}): Promise<string> => {
    provider.fault = fault;
    return finish(await begin());
  };
  /** Sends a request with the session of the last sign-in. */
  const get = (path: string, bearer = key) =>
    server.inject({ url: `/api/v2${path}`, headers: { authorization: `Bearer ${bearer}` } });
  return { begin, finish, signIn, get };
}

/** Signs in at the provider, and returns the query of its redirect to Strata. */
async function authorize(start: string): Promise<string> {
  const cookies = new Map<string, string>();
  let url = new URL(start);
  while (url.origin === provider.issuer) {
    if (url.pathname.startsWith('/interaction/')) url.search = 'account=ada';
    const response = await fetch(url, { redirect: 'manual', headers: { cookie: [...cookies.values()].join('; ') } });
    for (const line of response.headers.getSetCookie()) cookies.set(line.split('=')[0]!, line.split(';')[0]!);
    url = new URL(response.headers.get('location') ?? assert.fail(await response.text()), url);
  }
  return url.search.slice(1);
}

test('sign-in accepts rotated RS256 and ES384 signing keys, and rejects HS256 with a hint', async () => {
  const { signIn } = browserFor();
  const metadata = { id_token_signing_alg_values_supported: ['RS256', 'ES384', 'HS256'] };
  assert.equal(await signIn(), 'signed in');
  for (const algorithm of ['RS256', 'ES384'] as const) assert.equal(await signIn({ algorithm, metadata }), 'signed in');
  assert.match(await signIn({ algorithm: 'HS256', metadata }), /sign its tokens with RS256/);
});

test('sign-in tolerates a small clock skew of the identity provider, and reports a large one', async () => {
  const { signIn } = browserFor();
  const ahead = (seconds: number) => ({ claims: { nbf: Math.floor(Date.now() / 1000) + seconds } });
  assert.equal(await signIn(ahead(20)), 'signed in');
  assert.match(await signIn(ahead(3600)), /"nbf".*check the clocks/);
});

test('sign-in ignores a trailing slash in the issuer URL, and reports any other mismatch', async () => {
  const realm = `${provider.issuer}/realm`;
  const stating = (iss: string) => ({ metadata: { issuer: iss }, claims: { iss }, query: { iss } });
  assert.equal(await browserFor({ issuer: realm }).signIn(stating(`${realm}/`)), 'signed in');
  assert.equal(await browserFor({ issuer: `${realm}/` }).signIn(stating(realm)), 'signed in');
  assert.match(await browserFor({ issuer: realm }).signIn(stating(`${realm}/v2`)), /names the issuer .*realm\/v2/);
});

test('sign-in accepts email_verified as a string, or from UserInfo if the ID token omits it', async () => {
  const { signIn } = browserFor(BY_DOMAIN);
  const email = 'Ada@Example.COM';
  assert.equal(await signIn({ claims: { email, email_verified: 'true' } }), 'signed in');
  assert.match(await signIn({ claims: { email, email_verified: 'false' } }), /has not verified the e-mail/);
  assert.match(await signIn({ claims: { email, email_verified: false } }), /has not verified the e-mail/);
  assert.doesNotMatch(await signIn({ claims: { email: 'ada@other.example', email_verified: false } }), /verified/);
  assert.match(await signIn({ claims: { email } }), /sent no claim "email_verified"/);
  provider.accounts.set('ada', { email, email_verified: true });
  for (const claims of [{ email }, { preferred_username: 'ada' }]) assert.equal(await signIn({ claims }), 'signed in');
  provider.accounts.set('ada', { email: 'ada@other.example', email_verified: true });
  assert.match(await signIn({ claims: { email } }), /not in a group or domain/);
});

test('sign-in continues if the UserInfo endpoint returns 401, and fails if it returns 503', async () => {
  const { signIn } = browserFor();
  const claims = { upn: 'ada@corp.example', groups: ['staff'] };
  assert.equal(await signIn({ claims, userInfoStatus: 401 }), 'signed in');
  assert.match(await signIn({ userInfoStatus: 401 }), /sent no claim "groups"/);
  assert.match(await signIn({ userInfoStatus: 503 }), /single sign-on failed/);
});

test('sign-in sends the client secret in the way that the provider accepts, and remembers the way', async () => {
  const { signIn } = browserFor();
  for (const secretIn of ['body', 'header', 'header', 'body', 'body'] as const)
    assert.equal(await signIn({ secretIn }), 'signed in');
  assert.equal(provider.rejectedCount, 2);
  const wrong = await browserFor({ clientSecret: 'wrong' }).signIn();
  assert.match(wrong, /invalid_client.*check the client ID and the client secret/);
});

test('a missing groups claim is reported with the option that requests its scope', async () => {
  provider.accounts.set('ada', {});
  assert.match(await browserFor().signIn(), /sent no claim "groups", which may need .* --oidc-scopes/);
  assert.doesNotMatch(await browserFor({ scopes: ['openid', 'profile', 'groups'] }).signIn(), /--oidc-scopes/);
});

test('several tabs of one browser can sign in, each once', async () => {
  const { begin, finish } = browserFor();
  const [first, second] = [await begin(), await begin()];
  assert.deepEqual([await finish(first), await finish(second)], ['signed in', 'signed in']);
  assert.match(await finish(first), /has expired/);
});

/** Signs `ada` in as the maintainer of a new platform, where she reads the password of the branch `dev`. */
async function maintainerOf(own: World, fault: Fault = {}) {
  const { control } = own;
  const { project, branch: main } = await control.projects.create({ name: 'shop' });
  const { branch } = await control.branches.create(project, { name: 'dev' }, [{ type: 'read_write' }]);
  const roles = [{ group: 'leads', project: 'shop', role: 'maintainer' }] as const;
  const { signIn, get } = browserFor({ roles }, own);
  provider.accounts.set('ada', { groups: ['staff', 'leads'] });
  assert.equal(await signIn(fault), 'signed in');
  const reveal = (id: string) =>
    get(`/projects/${project.id}/branches/${id}/roles/stratadb_owner/reveal_password?shared=true`);
  for (const { id } of [main, branch]) assert.equal((await reveal(id)).statusCode, 200);
  const { id: userId } = new Users(control.context.metadata, Date.now).get('ada');
  const { key: ci } = control.apiKeys.create('ci', 'all', null, { user_id: userId });
  /** Lets time pass, and returns the status of a request with her key, and whether that of `dev` is withdrawn. */
  const later = async (minutes: number) => {
    own.nowMs += minutes * 60_000;
    control.dueWork.runOnce();
    await control.operations.idle();
    assert(!control.catalog.hasWithdrawn(main), 'production keeps its password');
    return [(await get(`/projects/${project.id}`, ci)).statusCode, control.catalog.hasWithdrawn(branch)];
  };
  return { later, undecided: () => undecidedPasswords(control.context.metadata) };
}

test('a role ends within a minute of leaving its group, without another sign-in', async () => {
  await using own = new World();
  const { later, undecided } = await maintainerOf(own);
  for (const minutes of [1, 1, 24 * 60]) assert.deepEqual(await later(minutes), [200, false]);
  provider.accounts.set('ada', { groups: ['staff'] });
  assert.deepEqual(await later(1), [404, true]);
  assert.match(undecided().join(), /reset-password stratadb_owner --branch main/);
});

test('all access ends within a minute of the removal at the provider', async () => {
  await using own = new World();
  const { later } = await maintainerOf(own);
  provider.removed.add('ada');
  assert.deepEqual(await later(1), [401, true]);
});

test('an outage of the provider suspends a user after 12 hours, and only until the provider is back', async () => {
  await using own = new World();
  const { later } = await maintainerOf(own);
  provider.fault = { userInfoStatus: 503 };
  assert.deepEqual(await later(1), [200, false]);
  provider.fault = { isDown: true };
  assert.deepEqual(await later(11 * 60), [200, false]);
  assert.deepEqual(await later(60), [401, false]);
  provider.fault = {};
  assert.deepEqual(await later(1), [200, false]);
});

test('without a refresh token, keys last for 12 hours after a sign-in, and passwords for 7 days', async () => {
  await using own = new World();
  const { later } = await maintainerOf(own, { metadata: { scopes_supported: ['openid'] } });
  assert.deepEqual(await later(11 * 60), [200, false]);
  assert.deepEqual(await later(60), [401, false]);
  assert.deepEqual(await later(7 * 24 * 60), [401, true]);
});

test('if the provider rejects the scope offline_access, the next sign-in of that browser omits it', async () => {
  const { signIn, begin } = browserFor();
  assert.match(await signIn({ query: { error: 'invalid_scope' } }), /sign in again, which then omits/);
  assert.doesNotMatch((await begin()).url!, /offline_access/);
  assert.match((await browserFor().begin()).url!, /offline_access/);
});
