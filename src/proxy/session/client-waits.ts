/** The time that clients wait for their computes, as a metric and in the log. */
import type { Logger } from '../../base/log.ts';
import { histograms } from '../../base/metrics.ts';
import type { ComputeAccess } from './compute-access.ts';

const waits = histograms(
  'strata_client_wait_duration_seconds',
  'Time that clients waited for the compute of their endpoint, including cold starts',
).of();

/** Waits longer than this are logged. */
const LONG_WAIT_MS = 50;

export function measured(access: ComputeAccess, log: Logger): ComputeAccess {
  return {
    handsOver: access.handsOver,
    admit: async (request, signal) => {
      const startMs = performance.now();
      const passage = await access.admit(request, signal);
      const waitMs = performance.now() - startMs;
      waits.observe(waitMs / 1000);
      if (waitMs > LONG_WAIT_MS) {
        const endpoint = passage.compute.endpointId;
        log.info({ endpoint, waitMs: Math.round(waitMs) }, 'client waited for its endpoint');
      }
      return passage;
    },
    personalLogin: (request) => access.personalLogin(request),
    cancel: (request) => access.cancel(request),
  };
}
