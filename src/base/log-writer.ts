/**
 * Appends log lines to a file descriptor in the background. Logging must never stop a process, so the writer drops
 * lines that it cannot write, for example to a full disk or a closed pipe. The next successful write reports how many.
 */
import { write, writeSync } from 'node:fs';

/** The maximum total size of the log lines that are queued for a slow disk or pipe. Further lines are dropped. */
const MAX_PENDING_BYTES = 8 * 1024 * 1024;
const PIPE_RETRY_MS = 100;
const NEWLINE = 0x0a;

const unflushed = new Set<LogWriter>();
process.on('exit', () => unflushed.forEach((writer) => writer.flushSync()));

export class LogWriter {
  readonly #file: number;
  readonly #describeLoss: (lineCount: number) => string;
  #pending: string[] = [];
  #pendingBytes = 0;
  #isWriting = false;
  #droppedCount = 0;
  /** True if a failed write left an incomplete line. */
  #isInsideLine = false;

  /** `describeLoss` builds the log line that reports how many lines were dropped. */
  constructor(file: number, describeLoss: (lineCount: number) => string) {
    this.#file = file;
    this.#describeLoss = describeLoss;
  }

  /** Queues a log line, which must end with a newline. */
  write(line: string): void {
    if (this.#pendingBytes > MAX_PENDING_BYTES) {
      this.#droppedCount++;
      return;
    }
    this.#pending.push(line);
    this.#pendingBytes += line.length;
    unflushed.add(this);
    if (!this.#isWriting) this.#writePending();
  }

  /** Writes the queued log lines synchronously, before the process exits. A failed write is not retried. */
  flushSync(): void {
    try {
      writeSync(this.#file, this.#takePending());
    } catch {
      // The process is exiting, and has nowhere to report a failed write.
    }
  }

  #takePending(): string {
    const text = this.#pending.join('');
    this.#pending = [];
    this.#pendingBytes = 0;
    unflushed.delete(this);
    return text;
  }

  #writePending(): void {
    this.#isWriting = this.#pending.length > 0;
    if (!this.#isWriting) return;
    const reportedCount = this.#droppedCount;
    const notice = (this.#isInsideLine ? '\n' : '') + (reportedCount > 0 ? this.#describeLoss(reportedCount) : '');
    const bytes = Buffer.from(notice + this.#takePending());
    const noticeEnd = Buffer.byteLength(notice);
    this.#writeFrom(bytes, 0, (writtenBytes) => {
      if (writtenBytes > 0) this.#isInsideLine = bytes[writtenBytes - 1] !== NEWLINE;
      if (writtenBytes >= noticeEnd) this.#droppedCount -= reportedCount;
      for (const byte of bytes.subarray(Math.max(writtenBytes, noticeEnd))) if (byte === NEWLINE) this.#droppedCount++;
      this.#writePending();
    });
  }

  #writeFrom(bytes: Buffer, offset: number, done: (writtenBytes: number) => void): void {
    write(this.#file, bytes, offset, bytes.length - offset, null, (error, length) => {
      if (error?.code === 'EAGAIN') setTimeout(() => this.#writeFrom(bytes, offset, done), PIPE_RETRY_MS).unref();
      else if (error !== null) done(offset);
      else if (offset + length < bytes.length) this.#writeFrom(bytes, offset + length, done);
      else done(bytes.length);
    });
  }
}

/** Keeps the process running when its standard output or error is a closed pipe or a file on a full disk. */
export function ignoreOutputErrors(): void {
  for (const stream of [process.stdout, process.stderr]) stream.removeAllListeners('error').on('error', () => {});
}
