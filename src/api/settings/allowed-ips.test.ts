import assert from 'node:assert/strict';
import { test } from 'node:test';
import { assertAllowedIps, isAllowed } from './allowed-ips.ts';

test('an IPv4 or IPv6 address, network or range allows exactly the addresses it covers', () => {
  const cases: readonly [text: string, inside: readonly string[], outside: readonly string[]][] = [
    ['203.0.113.5', ['203.0.113.5'], ['203.0.113.6', '::1']],
    ['203.0.113.5/24', ['203.0.113.0', '203.0.113.255'], ['203.0.114.0']],
    ['203.0.113.5-203.0.113.9', ['203.0.113.5', '203.0.113.9'], ['203.0.113.4', '203.0.113.10']],
    [' 203.0.113.5 - 203.0.113.9 ', ['203.0.113.7'], ['203.0.113.4']],
    ['0.0.0.0/0', ['127.0.0.1'], ['::1']],
    ['2001:db8::5', ['2001:db8::5', '2001:db8:0:0::5'], ['2001:db8::6', '127.0.0.1']],
    ['2001:db8::/32', ['2001:db8:ffff::1'], ['2001:db9::1']],
    ['2001:db8::1-2001:db8::f', ['2001:db8::a'], ['2001:db8::10']],
  ];
  for (const [text, inside, outside] of cases) {
    const allowed = { ips: [text, '198.51.100.1'] };
    assertAllowedIps(allowed);
    for (const address of inside) assert(isAllowed(allowed, address, false), `${address} in ${text}`);
    for (const address of outside) assert(!isAllowed(allowed, address, false), `${address} not in ${text}`);
  }
});

test('an empty or missing allowlist allows every address', () => {
  for (const allowed of [undefined, null, {}, { ips: [] }, { protected_branches_only: true }]) {
    assertAllowedIps(allowed);
    assert(isAllowed(allowed, '127.0.0.1', true));
  }
});

test('a malformed allowlist entry is rejected with an error that quotes it', () => {
  const wrong = [
    '',
    'my office',
    '203.0.113',
    '203.0.113.5/',
    '203.0.113.5/33',
    '203.0.113.5/2x',
    '203.0.113.5,203.0.113.6',
    '010.0.0.1',
  ];
  wrong.push('203.0.113.9-203.0.113.5', '203.0.113.5-', '203.0.113.5-::1', '2001:db8::/129', 'fe80::1%eth0');
  for (const text of wrong) {
    assert.throws(
      () => assertAllowedIps({ ips: ['203.0.113.5', text] }),
      (error: Error) => error.message.includes(`allowed_ips: ${JSON.stringify(text)} `),
      text,
    );
    assert(!isAllowed({ ips: [text] }, '127.0.0.1', false), `nobody comes in by ${JSON.stringify(text)}`);
  }
  for (const value of ['203.0.113.5', ['203.0.113.5'], { ips: '203.0.113.5' }, { protected_branches_only: 'yes' }]) {
    assert.throws(() => assertAllowedIps(value), /allowed_ips must be/, JSON.stringify(value));
  }
});
