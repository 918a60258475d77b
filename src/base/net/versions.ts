/**
 * The range of protocol versions in a hello. The server picks the newest version that both sides support.
 *
 *   offset  size  field
 *        0     1  the newest version that the client supports
 *        1     1  how many older versions it also supports
 *
 * A single version therefore has the same bytes as a little-endian u16.
 */
import { StrataError } from '../errors.ts';

/** An inclusive range of protocol versions. */
export interface VersionRange {
  readonly oldest: number;
  readonly newest: number;
}

export const VERSION_RANGE_BYTES = 2;

export function writeVersions({ oldest, newest }: VersionRange, bytes: Buffer, offset: number): void {
  bytes.writeUInt8(newest, offset);
  bytes.writeUInt8(newest - oldest, offset + 1);
}

/**
 * Reads the range of protocol versions that the client supports, and returns the newest one that the server supports
 * too. Throws `bad-request`, with both ranges, if there is none.
 */
export function chooseVersion(protocol: string, server: VersionRange, bytes: Buffer, offset: number): number {
  const newest = bytes.readUInt8(offset);
  const client = { newest, oldest: Math.max(0, newest - bytes.readUInt8(offset + 1)) };
  const version = Math.min(client.newest, server.newest);
  if (version >= Math.max(client.oldest, server.oldest)) return version;
  const older = client.newest < server.oldest ? 'client' : 'server';
  throw new StrataError(
    'bad-request',
    `the client supports ${describe(client)} of the ${protocol} protocol, but the server supports ` +
      `${describe(server)}: upgrade the ${older}`,
  );
}

function describe({ oldest, newest }: VersionRange): string {
  return oldest === newest ? `version ${newest}` : `versions ${oldest} to ${newest}`;
}
