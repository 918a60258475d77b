/** Accesses a cluster's storage through its API (api/v2/tools.ts). */
import assert from 'node:assert/strict';
import { relayedPageserver, type WalStream } from '../../api/cluster/storage-tools.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import type { ScrubReport, ScrubRequest } from '../../api/scrub.ts';
import type { BodyOf } from '../../api/v2/routes.ts';
import { CliError } from '../../base/cli-error.ts';
import { type ErrorCode, errorTable, publicCode, StrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import type { PlatformClient } from './platform.ts';

export async function scrubRemotely(api: PlatformClient, request: ScrubRequest): Promise<ScrubReport> {
  const { timelineIds, branches, sample, seed, repair } = request;
  const body: BodyOf<'POST /scrub'> = {
    ...(timelineIds === undefined ? {} : { timeline_ids: timelineIds }),
    branches: branches.map(({ name, timelineId }) => ({ name, timeline_id: timelineId })),
    sample,
    seed,
    repair,
    wal_bytes: request.walBytes,
    delete_orphans: request.deleteOrphans,
  };
  for await (const value of parseLines(api.lines('POST /scrub', { body }))) {
    request.signal.throwIfAborted();
    const line = value as { progress: string } | { report: ScrubReport };
    if ('report' in line) return line.report;
    request.onProgress(line.progress);
  }
  throw new CliError('the scrub ended without a report: run "strata logs" for details');
}

export async function openRemoteWal(api: PlatformClient, timelineId: string, startLsn?: Lsn): Promise<WalStream> {
  const query = startLsn === undefined ? {} : { start_lsn: formatLsn(startLsn) };
  const lines = parseLines(api.lines('GET /timelines/:timeline/wal', { timeline: timelineId, query }));
  const range = (await lines.next()).value as Omit<WalStream, 'chunks'>;
  async function* chunks(): WalStream['chunks'] {
    for await (const { lsn, data } of lines as AsyncIterable<{ lsn: Lsn; data: string }>) {
      yield { lsn, bytes: Buffer.from(data, 'base64') };
    }
  }
  return { ...range, chunks: chunks() };
}

/** Returns a pageserver client that goes through the API. It supports only leases, `basebackup` and `getPages`. */
export function remotePageserver(api: PlatformClient): PageserverClient {
  return relayedPageserver(async (method, request, timeoutMs) => {
    const { timelineId, ...params } = request as { readonly timelineId: string };
    try {
      if (method === 'basebackup' || method === 'getPages') {
        const query = { method, params: JSON.stringify(params) } as const;
        return await api.request('GET /timelines/:timeline/data', { timeline: timelineId, query, timeoutMs });
      }
      assert(method === 'leaseLsn' || method === 'releaseLsn', 'the API relays the method');
      const body = params as BodyOf<'POST /timelines/:timeline/lease'>;
      return await api.request('POST /timelines/:timeline/lease', { timeline: timelineId, body });
    } catch (error) {
      if (!(error instanceof CliError)) throw error;
      // Preserve the error code, which determines whether the caller retries.
      const code = (Object.keys(errorTable) as ErrorCode[]).find((each) => publicCode(each) === error.code);
      throw new StrataError(code ?? 'unavailable', error.message, { cause: error });
    }
  });
}

async function* parseLines(batches: AsyncIterable<string>): AsyncGenerator {
  for await (const batch of batches) {
    for (const line of batch.split('\n')) {
      const value = JSON.parse(line) as { readonly error?: { readonly code: string; readonly message: string } };
      if (value.error !== undefined) throw new CliError(value.error.message, 1, { code: value.error.code });
      yield value;
    }
  }
}
