/**
 * Stores each project's retention period, as set by the control plane, in the atomically replaced file `<data
 * dir>/retention`. A project that is not listed, as after a disk loss, gets the longest period until it is set again,
 * so that nothing is collected too early. If the file is corrupt, this applies to all projects.
 *
 *   line 1   `strata-retention 1 <CRC32C of the rest, 8 hex digits>`; absent in the files of early releases
 *   rest     JSON: an object that maps tenant IDs to milliseconds
 */

import { mkdirSync, readFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { RETENTION_MS } from '../../api/settings/retention.ts';
import { crc32c } from '../../base/crc32c.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import type { Logger } from '../../base/log.ts';
import { checkRetentionMs } from '../timeline/retention.ts';

const HEAD = /^strata-retention 1 ([0-9a-f]{8})\n/;

export class RetentionPeriods {
  readonly #file: string;
  readonly #windows: Map<string, number>;

  constructor(file: string, log: Logger) {
    this.#file = file;
    const windows = read(file);
    this.#windows = new Map(Object.entries(windows ?? {}));
    if (windows === undefined)
      log.error({ file }, 'the stored retention periods are corrupt; all history is kept until they are set again');
  }

  /** Returns the project's retention period in milliseconds. */
  of(tenantId: string): number {
    return this.#windows.get(tenantId) ?? RETENTION_MS.max;
  }

  /** Durably sets the project's retention period. Throws `bad-request` if it is out of range. */
  set(tenantId: string, retentionMs: number): void {
    if (this.#windows.get(tenantId) === checkRetentionMs(retentionMs)) return;
    mkdirSync(dirname(this.#file), { recursive: true });
    const rest = `${JSON.stringify({ ...Object.fromEntries(this.#windows), [tenantId]: retentionMs })}\n`;
    const checksum = crc32c(Buffer.from(rest)).toString(16).padStart(8, '0');
    writeFileDurably(this.#file, `strata-retention 1 ${checksum}\n${rest}`, 0o600);
    this.#windows.set(tenantId, retentionMs);
  }
}

/** Reads the retention file. Returns undefined if it is corrupt. */
function read(file: string): Record<string, number> | undefined {
  let text: string;
  try {
    text = readFileSync(file, 'utf8');
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === 'ENOENT') return {};
    if (code === 'EIO') return undefined;
    throw error;
  }
  const head = HEAD.exec(text);
  const rest = text.slice(head?.[0].length ?? 0);
  if (head !== null && crc32c(Buffer.from(rest)) !== parseInt(head[1]!, 16)) return undefined;
  try {
    return JSON.parse(rest) as Record<string, number>;
  } catch {
    return undefined;
  }
}
