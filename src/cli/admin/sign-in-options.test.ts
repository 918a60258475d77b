import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Command } from 'commander';
import { signInConfig, withSignInOptions } from './sign-in-options.ts';

const REQUIRED = {
  STRATA_PUBLIC_URL: 'https://db.example.com:55480/',
  STRATA_OIDC_ISSUER: 'https://id.example.com/realms/a',
  STRATA_OIDC_CLIENT_ID: 'strata',
};

function configOf(environment: NodeJS.ProcessEnv, ...words: string[]) {
  return signInConfig(withSignInOptions(new Command()).parse(words, { from: 'user' }), environment);
}

test('single sign-on is configured by options, or else by non-empty environment variables', () => {
  assert.equal(configOf({ STRATA_OIDC_ISSUER: '', STRATA_PUBLIC_URL: '' }), undefined);
  const environment = { ...REQUIRED, STRATA_OIDC_CLIENT_SECRET: 'secret\n', STRATA_OIDC_ROLES: 'ignored=admin' };
  const words = ['--oidc-roles', 'cn=dba=admin, org:eng=my shop:developer', '--oidc-allowed-domains', 'Example.com'];
  assert.deepEqual(configOf(environment, ...words), {
    publicUrl: 'https://db.example.com:55480',
    oidc: {
      ...{ issuer: REQUIRED.STRATA_OIDC_ISSUER, clientId: 'strata', clientSecret: 'secret', groupsClaim: 'groups' },
      scopes: ['openid', 'email', 'profile'],
      roles: [
        { group: 'cn=dba', role: 'admin' },
        { group: 'org:eng', project: 'my shop', role: 'developer' },
      ],
      allowedGroups: [],
      allowedDomains: ['example.com'],
    },
  });
});

test('an unsafe or incomplete single sign-on configuration is rejected', () => {
  const cases: [NodeJS.ProcessEnv, RegExp][] = [
    [{ STRATA_OIDC_ISSUER: '' }, /--oidc-client-id has no effect without --oidc-issuer/],
    [{ STRATA_PUBLIC_URL: '' }, /needs --public-url/],
    [{ STRATA_PUBLIC_URL: 'https://example.com/strata' }, /only a host and a port/],
    [{ STRATA_OIDC_ISSUER: 'http://127.example.com' }, /begins with https/],
    [{ STRATA_OIDC_ISSUER: 'https://id.example.com/.well-known/openid-configuration' }, /discovery document/],
    [{ STRATA_OIDC_ISSUER: 'https://login.microsoftonline.com/common/v2.0' }, /other organizations/],
    [{ STRATA_OIDC_ROLES: 'eng=developer' }, /invalid rule "eng=developer"/],
    [{ STRATA_OIDC_ROLES: 'eng=shop:admin' }, /invalid rule/],
    [{ STRATA_OIDC_ALLOWED_DOMAINS: '*' }, /invalid domain/],
    [{ STRATA_OIDC_CLIENT_SECRET_FILE: 'the-secret' }, /^(?!.*the-secret).*ENOENT/],
  ];
  for (const [change, message] of cases) assert.throws(() => configOf({ ...REQUIRED, ...change }), { message });
});
