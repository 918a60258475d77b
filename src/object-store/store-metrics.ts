/** Metrics for this process's object store requests. Each attempt counts separately. */
import { counters, histograms } from '../base/metrics.ts';
import { ObjectStoreError } from './object-store.ts';

const requests = counters(
  'strata_object_store_requests_total',
  'Requests to the object store, by outcome: "ok" or the kind of error',
  ['operation', 'outcome'],
);
const durations = histograms(
  'strata_object_store_request_duration_seconds',
  'Duration of requests to the object store',
  ['operation'],
);

/** Runs a request and records its outcome and duration. `what` begins with the operation, as in `put a/b`. */
export async function measured<T>(what: string, now: () => number, request: () => Promise<T>): Promise<T> {
  const [operation = ''] = what.split(' ', 1);
  const startMs = now();
  let outcome = 'ok';
  try {
    return await request();
  } catch (error) {
    outcome = error instanceof ObjectStoreError ? error.kind : 'other';
    throw error;
  } finally {
    requests.of(operation, outcome).value++;
    durations.of(operation).observe((now() - startMs) / 1000);
  }
}
