/**
 * Runs the proxy as a separate process, so that relaying client traffic and making commits durable do not delay each
 * other.
 */
import { CertificatesClient } from '../api/certificates.ts';
import type { ProxyProcessConfig } from '../api/process-config.ts';
import { WakeClient } from '../api/wake-rpc.ts';
import { createLog, type Logger } from '../base/log.ts';
import { runServiceProcess, type ServiceHandle } from '../base/process/service-process.ts';
import type { Token } from '../base/trust/credentials.ts';
import { startProxy } from './proxy.ts';

/** The entry point of the proxy's process. */
export function runProxyProcess(): Promise<void> {
  return runServiceProcess(async (config: ProxyProcessConfig, identity) => {
    const service = await runProxy(config, identity, createLog({ name: 'proxy' }));
    return { service, ready: { port: service.port } };
  });
}

/** Starts the proxy, and resolves when clients can connect. */
async function runProxy(
  config: ProxyProcessConfig,
  token: Token,
  log: Logger,
): Promise<ServiceHandle & { readonly port: number }> {
  const { supervisor, credentials: _, ...options } = config;
  const wakeService = new WakeClient({ ...supervisor, token });
  const certificates = new CertificatesClient({ ...supervisor, token });
  const proxy = await startProxy({
    ...options,
    log,
    certificateFor: (names) => certificates.for(names),
    wakeService,
  });
  return {
    port: proxy.port,
    metrics: () => proxy.metrics(),
    close: async () => {
      await proxy.close();
      await Promise.all([wakeService.close(), certificates.close()]);
    },
  };
}
