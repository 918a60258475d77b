/**
 * The server side of the CLI's storage tools in a multi-host cluster: scrubbing, reading WAL, calling a pageserver, and
 * uploading a directory to import. On a single machine, those tools read the data directory directly instead.
 */
import type { RpcReply } from '../../base/net/rpc.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { PageserverClient } from '../pageserver.ts';
import type { ScrubReport, ScrubRequest } from '../scrub.ts';
import type { StorageReply, Upload, UploadEntry } from '../v2/tools.ts';

export interface StorageTools {
  scrub(request: ScrubRequest): Promise<ScrubReport>;
  openWal(timelineId: string, startLsn: Lsn | undefined): Promise<WalStream>;
  callPageserver(timelineId: string, method: string, params: object): Promise<StorageReply>;
  readonly uploads: {
    begin(): Promise<Upload>;
    write(id: string, entries: readonly UploadEntry[]): Promise<void>;
    discard(id: string): Promise<void>;
  };
}

export interface WalStream {
  readonly version: PgVersion;
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  readonly chunks: AsyncIterable<{ readonly lsn: Lsn; readonly bytes: Buffer }>;
}

/** An RPC call from a command-line tool that the control plane forwards to a pageserver. */
export type RelayedCall = (method: string, params: object, timeoutMs?: number) => Promise<StorageReply>;

export function toStorageReply({ result, attachment }: RpcReply): StorageReply {
  return {
    result: result as StorageReply['result'],
    ...(attachment === undefined ? {} : { attachment: attachment.toString('base64') }),
  };
}

export function relayedPageserver(call: RelayedCall): PageserverClient {
  return new PageserverClient({
    call: async (method, params, options) => {
      const { result, attachment = '' } = await call(method, params as object, options?.timeoutMs);
      return { result, attachment: Buffer.from(attachment, 'base64') };
    },
    close: async () => {},
  });
}
