/** A worker thread of `IngestThreads` (threaded-ingest.ts). It turns one timeline's WAL into batches of values. */

import { on } from 'node:events';
import { receiveMessageOnPort } from 'node:worker_threads';
import { WalReader } from '../../postgres/wal/reader.ts';
import { serveJobs } from '../thread-pool.ts';
import { BatchWriter, type HistoryAnswer, type HistoryRequest } from './batch-writer.ts';
import { Ingest } from './ingest.ts';
import type { FromThread, IngestJob, ToThread } from './threaded-ingest.ts';

/** Larger records are left to the main thread, because both threads would have to hold them. */
const RECORD_BYTES_MAX = 32 * 1024 * 1024;

/**
 * Reads from the timeline, and blocks until the main thread answers. The request follows all earlier batches on the
 * same port, so the main thread has appended them by then.
 */
function ask({ port, answers, answered }: IngestJob, request: HistoryRequest): HistoryAnswer {
  Atomics.store(answered, 0, 0);
  port.postMessage({ kind: 'read', request } satisfies FromThread);
  // A notification can be late, and belong to the previous answer.
  while (Atomics.load(answered, 0) === 0) Atomics.wait(answered, 0, 0);
  return receiveMessageOnPort(answers)!.message as HistoryAnswer;
}

/** Throws at a record that only the main thread can ingest, such as a file-level database copy, and at invalid WAL. */
async function ingestChunks(job: IngestJob, writer: BatchWriter): Promise<void> {
  const reader = new WalReader(job.lastRecordLsn, job.pgVersion, { prevLsn: job.lastRecordStartLsn });
  const ingest = new Ingest(writer, job.handover);
  for await (const [message] of on(job.port, 'message') as AsyncIterable<[ToThread]>) {
    if (message === 'end') return;
    reader.push(message.lsn, Buffer.from(message.bytes));
    ingestRecords(reader, ingest);
    if (reader.pushLsn - reader.position > RECORD_BYTES_MAX) throw new Error('the WAL record is too large');
    const batch = writer.takeBatch();
    const result: FromThread = { kind: 'batch', batch, receivedLsn: reader.pushLsn, handover: ingest.handover };
    job.port.postMessage(result, [batch.entries.keys.buffer, batch.entries.words.buffer]);
  }
}

function ingestRecords(reader: WalReader, ingest: Ingest): void {
  for (let record = reader.next(); record !== undefined; record = reader.next()) ingest.ingest(record);
}

serveJobs<IngestJob, true>(async (job) => {
  const writer = new BatchWriter(job, (request) => ask(job, request));
  await ingestChunks(job, writer).finally(() => writer.close());
  return { result: true };
});
