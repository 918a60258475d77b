import assert from 'node:assert/strict';
import type { NetworkInterfaceInfo } from 'node:os';
import { test } from 'node:test';
import { anyAddress } from './addresses.ts';

test('the wildcard listen address is :: only on a host with a routable IPv6 address', () => {
  const common = { netmask: '', mac: '', cidr: null, internal: false };
  const v4: NetworkInterfaceInfo = { ...common, family: 'IPv4', address: '10.0.0.2' };
  const v6 = (address: string, scopeid = 0): NetworkInterfaceInfo => ({ ...common, family: 'IPv6', address, scopeid });
  const lo = [{ ...v6('::1'), internal: true }];
  assert.equal(anyAddress({ lo, eth0: [v4, v6('fe80::1', 2)] }), '0.0.0.0');
  assert.equal(anyAddress({ lo, eth0: [v6('fd00::2')] }), '::');
  assert.equal(anyAddress({ lo, eth0: [v4, v6('fd00::2')] }), '::');
});
