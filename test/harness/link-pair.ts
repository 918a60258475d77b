/** Both ends of the connection between a cluster node and the control plane, in the test's process, over real TLS. */
import { randomBytes } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { NodeRole } from '../../src/api/cluster-options.ts';
import { createLog } from '../../src/base/log.ts';
import { LOOPBACK } from '../../src/base/net/addresses.ts';
import { freePort } from '../../src/base/net/free-port.ts';
import { Cleanup } from '../../src/base/process/cleanup.ts';
import { CertificateAuthority, makeRoot } from '../../src/base/trust/certificate-authority.ts';
import { Identity } from '../../src/base/trust/identity.ts';
import { Issuer } from '../../src/base/trust/issuer.ts';
import { ControlLink, type ControlLinkOptions } from '../../src/cluster/link/control-link.ts';
import type { JoinToken } from '../../src/cluster/link/join-token.ts';
import { LinkServer } from '../../src/cluster/link/link-server.ts';
import { Metadata } from '../../src/control/metadata/metadata.ts';

export async function startLinkServer() {
  const cleanup = new Cleanup();
  const root = mkdtempSync(join(tmpdir(), 'strata-link-'));
  cleanup.add(() => rmSync(root, { recursive: true }));
  const log = createLog({ name: 'test', level: 'silent' });
  const metadata = Metadata.open(join(root, 'state.db'));
  cleanup.add(() => metadata.close());
  const issuer = new Issuer({ secret: randomBytes(32), authority: await CertificateAuthority.of(await makeRoot('t')) });
  const control = { host: LOOPBACK, port: await freePort() };
  const identity = new Identity(await issuer.credentials('control'));
  const server = new LinkServer({ ...control, metadata, issuer, identity, ordersFor: () => ({}), log });
  await server.listen();
  cleanup.add(() => server.close());
  const joinToken = async (role: NodeRole, lifetimeMs?: number): Promise<JoinToken> => {
    const token = await issuer.token({ scope: 'join', role }, lifetimeMs);
    return { cluster: issuer.trust.installation, role, roots: issuer.trust.roots!, token };
  };
  let lastPort = 0;
  /**
   * Opens a node's link to the control plane. The node's own port is made up, because the control plane only records it
   * and never connects to it.
   */
  const dial = async (role: NodeRole, options: Partial<ControlLinkOptions> = {}): Promise<ControlLink> => {
    const link = new ControlLink({
      ...{ role, host: LOOPBACK, port: ++lastPort, control: [control], version: '1', progress: () => {}, log },
      ...{ directory: mkdtempSync(join(root, 'node-')), file: undefined, joinToken: await joinToken(role) },
      ...options,
    });
    cleanup.add(() => link.close());
    return link;
  };
  return { server, metadata, issuer, control, log, joinToken, dial, [Symbol.asyncDispose]: () => cleanup.run() };
}
