/** The RPC methods that create a timeline from a base backup of a running Postgres (import/online-backup.ts). */
import { randomUUID } from 'node:crypto';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import type { BackupRequest } from '../../../api/pageserver.ts';
import { KeyedMutex } from '../../../base/concurrency/keyed-mutex.ts';
import { StrataError } from '../../../base/errors.ts';
import type { RpcContext, RpcReply } from '../../../base/net/rpc.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import type { OnlineBackup } from '../../import/online-backup.ts';
import type { MethodContext } from './context.ts';
import { asCoded } from './import-methods.ts';

const TAR_BLOCK_BYTES = 512;

interface Arriving {
  readonly backupId: string;
  readonly files: OnlineBackup;
  readonly ended: AbortController;
  /** Aborts when the sender's connection closes, or the project moves to another pageserver. */
  readonly sender: AbortSignal;
  receivedBytes: number;
}

export function backupMethods({ dataDir, timelines, receiver, log }: MethodContext) {
  const root = join(dataDir, 'incoming');
  rmSync(root, { recursive: true, force: true }); // Remove the backups of a killed process.
  /** The unfinished backups, by timeline ID. */
  const arriving = new Map<string, Arriving>();
  const mutex = new KeyedMutex();

  function find({ timelineId, backupId }: BackupRequest): Arriving {
    const backup = arriving.get(timelineId);
    if (backup !== undefined && backup.backupId === backupId) return backup;
    throw new StrataError('conflict', 'the pageserver restarted or was replaced during the first copy');
  }

  /** Discards an unfinished base backup. Never rejects. */
  async function discard(timelineId: string, backupId: string | undefined): Promise<void> {
    const backup = arriving.get(timelineId);
    if (backup === undefined || backup.backupId !== backupId) return;
    arriving.delete(timelineId);
    backup.ended.abort(new StrataError('unavailable', 'the first copy was cancelled'));
    await mutex
      .run(timelineId, () => backup.files.discard())
      .catch((error: unknown) => log.warn({ timelineId, err: error }, 'could not remove an unfinished base backup'));
  }

  async function begin({ timelineId, backupId, lsn }: BackupRequest, sender: AbortSignal): Promise<void> {
    const { OnlineBackup } = await import('../../import/online-backup.ts');
    while (arriving.has(timelineId)) await discard(timelineId, arriving.get(timelineId)!.backupId);
    sender.throwIfAborted();
    const ended = new AbortController();
    const files = new OnlineBackup(join(root, randomUUID()), timelineId, lsn);
    arriving.set(timelineId, { backupId, files, ended, sender, receivedBytes: 0 });
    sender.addEventListener('abort', () => void discard(timelineId, backupId), { signal: ended.signal });
  }

  return {
    async receiveBackup(request: BackupRequest & { offset: number }, context: RpcContext): Promise<RpcReply> {
      const { timelineId, backupId, offset } = request;
      if (offset === 0) await begin(request, context.signal);
      try {
        await mutex.run(timelineId, async () => {
          const backup = find(request);
          if (offset !== backup.receivedBytes) {
            throw new StrataError('conflict', `the backup continues at byte ${backup.receivedBytes}, not ${offset}`);
          }
          await backup.files.write(context.attachment);
          backup.receivedBytes += context.attachment.length;
          // Free the buffer only if it ends at a tar block boundary, because the parser keeps a reference to an
          // incomplete block.
          if (context.attachment.length % TAR_BLOCK_BYTES === 0) context.freeAttachment();
        });
      } catch (error) {
        await discard(timelineId, backupId);
        throw error;
      }
      return { result: {} };
    },

    async importBackup(request: BackupRequest & { recordLsn: Lsn }): Promise<RpcReply> {
      const { tenantId, timelineId, backupId, recordLsn } = request;
      try {
        await mutex.run(timelineId, async () => {
          const { files, ended } = find(request);
          const timeline = { tenantId, timelineId, ...(await files.describe(recordLsn)) };
          await timelines.import(timeline, (target) => files.importInto(target, recordLsn, ended.signal));
        });
      } catch (error) {
        throw asCoded(error);
      } finally {
        await discard(timelineId, backupId);
      }
      receiver.timelineAdded(timelineId);
      log.info({ timelineId }, 'base backup imported');
      return { result: {} };
    },

    async discardBackup({ timelineId, backupId }: BackupRequest): Promise<RpcReply> {
      await discard(timelineId, backupId);
      return { result: {} };
    },
  };
}
