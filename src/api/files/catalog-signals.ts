/**
 * The file through which a running Postgres tells the connection pool about catalog changes
 * (compute/shim/sessions/catalog.c). Its path is that of the Unix socket, followed by ".catalog". Each start of
 * Postgres replaces it. Little-endian:
 *
 *   offset  size     field
 *        0  8        version: differs after every committed catalog change, and after a restart
 *        8  126 × 4  OIDs of databases in which a running statement allows no other session; 0 is a free slot
 */
import { closeSync, openSync, readSync } from 'node:fs';

const CLAIMS_AT = 8;
const bytes = Buffer.alloc(512);

export interface CatalogSignals {
  readonly version: bigint;
  readonly claimedDatabases: readonly number[];
}

/**
 * Reads the file through which the Postgres at `socketPath` tells the connection pool about catalog changes. Returns
 * undefined if the file cannot be read. A synchronous read is acceptable, because Postgres keeps the file's only page
 * in memory.
 */
export function readCatalogSignals(socketPath: string): CatalogSignals | undefined {
  let fd: number | undefined;
  try {
    fd = openSync(`${socketPath}.catalog`, 'r');
    if (readSync(fd, bytes, 0, bytes.length, 0) < bytes.length) return undefined;
  } catch {
    return undefined;
  } finally {
    if (fd !== undefined) closeSync(fd);
  }
  const claimedDatabases: number[] = [];
  for (let at = CLAIMS_AT; at < bytes.length; at += 4) {
    const oid = bytes.readUInt32LE(at);
    if (oid !== 0) claimedDatabases.push(oid);
  }
  return { version: bytes.readBigUInt64LE(0), claimedDatabases };
}
