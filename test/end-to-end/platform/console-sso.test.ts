/** Tests single sign-on in a real browser, against a real OpenID Connect provider. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import type { User } from '../../../src/api/v2/team/users.ts';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { assertReadable, launchBrowser, openPage, typeSql, visitPage } from './console-browser.ts';
import { cli, type Deployment, send, startDeployment } from './deployment.ts';
import { CLIENT, type Fault, TestProvider } from './identity-provider.ts';

describe('single sign-on admits only the configured people, with a valid token', { skip: noChromium }, () => {
  let platform: Deployment;
  let provider: TestProvider;
  let browser: Browser;
  let origin: string;
  const problems: string[] = [];

  before(async () => {
    platform = await startDeployment();
    provider = await TestProvider.listen();
    browser = await launchBrowser();
    ({ origin } = platform);
    provider.serve(`${origin}/console/sso/callback`);
    await platform.restart({
      STRATA_PUBLIC_URL: origin,
      STRATA_OIDC_ISSUER: provider.issuer,
      STRATA_OIDC_CLIENT_ID: CLIENT.client_id,
      STRATA_OIDC_CLIENT_SECRET: CLIENT.client_secret,
      STRATA_OIDC_ROLES: 'dba=admin,eng=first:developer',
    });
  });
  after(async () => {
    await browser?.close();
    provider?.close();
    await platform?.destroy();
    assert.deepEqual(problems, []);
  });

  async function signIn(account: string, url = origin): Promise<Page> {
    const page = await openPage(browser, problems);
    await page.goto(url);
    await page.getByRole('button', { name: /with single sign-on/ }).click();
    await page.getByLabel('Account').fill(account);
    await page.getByLabel('Account').press('Enter');
    return page;
  }

  async function roles(): Promise<string[]> {
    const { users } = JSON.parse((await send(platform, platform.apiKey, 'GET', '/users')).text) as { users: User[] };
    return users.map((user) =>
      [user.name, user.is_admin ? 'admin' : [], Object.values(user.projects)].flat().join(' '),
    );
  }

  test('a wrong state, nonce, issuer, audience or signature, or an expired token, signs nobody in', async () => {
    const page = await signIn('unknown');
    await page.getByText('unknown is not in a group or domain that may sign in').waitFor();
    await assertReadable(page, 'Sign in');
    // Put the account in an allowed group, so that only the injected faults can fail the sign-in. The identity provider
    // remembers the account, so each further attempt needs only one click.
    provider.accounts.set('unknown', { groups: ['dba'] });
    const faults: [Fault, RegExp][] = [
      [{ query: { state: 'other' } }, /unexpected "state"/],
      [{ query: { iss: 'https://other.example' } }, /unexpected "iss"/],
      [{ query: { code: 'other' } }, /invalid_grant/],
      [{ query: { error: 'access_denied' } }, /access_denied/],
      [{ claims: { nonce: 'other' } }, /"nonce"/],
      [{ claims: { iss: 'https://other.example' } }, /JWT "iss"/],
      [{ claims: { aud: 'other' } }, /"aud"/],
      [{ claims: { exp: Math.floor(Date.now() / 1000) - 120 } }, /"exp"/],
      [{ isForged: true }, /signature/],
    ];
    for (const [fault, reason] of faults) {
      provider.fault = fault;
      await page.getByRole('button', { name: /with single sign-on/ }).click();
      await page.getByRole('alert').filter({ hasText: reason }).waitFor();
      assert.equal(await page.evaluate('localStorage.length'), 0);
    }
    assert.deepEqual(await roles(), []);
    // Check that the faults alone caused the failures above. An ID token that the test's provider signs again without
    // any change must be accepted.
    provider.fault = { claims: {} };
    await page.getByRole('button', { name: /with single sign-on/ }).click();
    await page.getByRole('banner').getByText('unknown').waitFor();
    provider.fault = {};
    const removal = await send(platform, platform.apiKey, 'DELETE', '/users/unknown', { accept_known_passwords: true });
    assert.equal(removal.status, 200, removal.text);
    // The open console of a removed user returns to the sign-in page.
    await page.getByRole('button', { name: /with single sign-on/ }).waitFor();
    await page.context().close();
  });

  test("each sign-in sets a user's roles from their identity provider groups", slow(), async () => {
    const ada = { email: 'ada@example.com', email_verified: true };
    provider.accounts.set('ada', { ...ada, groups: ['dba', 'eng'] });
    const page = await signIn('ada');
    await page.getByRole('heading', { name: 'Overview of first' }).waitFor();
    assert.deepEqual(await roles(), ['ada@example.com admin developer']);
    provider.accounts.set('ada', { ...ada, groups: [] });
    await visitPage(page, 'SQL');
    await typeSql(page, "SELECT 'a secret'");
    const stored = () => page.evaluate('JSON.stringify([{ ...localStorage }, { ...sessionStorage }])');
    await page.waitForFunction("JSON.stringify({ ...localStorage }).includes('a secret')");
    await page.getByRole('button', { name: 'Sign out' }).click();
    await page.getByRole('button', { name: /with single sign-on/ }).waitFor();
    assert.doesNotMatch(String(await stored()), /a secret/);
    await page.getByRole('button', { name: /with single sign-on/ }).click();
    await page.getByText('ada@example.com is not in a group').waitFor();
    assert.deepEqual(await roles(), ['ada@example.com']);
    await page.context().close();
  });

  test('a single sign-on can be finished only in the browser that began it', async () => {
    provider.accounts.set('mallory', { groups: ['eng'] });
    const [thief, victim] = [await openPage(browser, problems), await openPage(browser, problems)];
    await thief.route('**/console/sso/finish', (route) => route.abort());
    const callback = thief.waitForRequest(/\/console\/sso\/callback/);
    await thief.goto(origin);
    await thief.getByRole('button', { name: /with single sign-on/ }).click();
    await thief.getByLabel('Account').fill('mallory');
    await thief.getByLabel('Account').press('Enter');
    await victim.goto((await callback).url());
    await victim.getByText('began in another browser').waitFor();
    await Promise.all([thief, victim].map((page) => page.context().close()));
  });

  test('an invited user without groups can use single sign-on, and approve a CLI login', slow(), async () => {
    const link = await cli(platform, 'users', 'invite', 'bob', '--role', 'viewer');
    const first = await signIn('robert', link.trim());
    await first.getByRole('banner').getByText('bob').waitFor();
    await first.context().close();
    const begun = await fetch(`${origin}/console/login`, {
      ...{ method: 'POST', headers: { 'content-type': 'application/json' } },
      body: JSON.stringify({ host: 'laptop' }),
    });
    const page = await signIn('robert', `${origin}${((await begun.json()) as { path: string }).path}`);
    await page.getByText(/laptop, asks for a key with all rights of bob/).waitFor();
    await page.context().close();
    assert.doesNotMatch(platform.logs(), /a secret with|eyJ[\w-]+\.eyJ/);
  });
});
