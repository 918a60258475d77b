/** Checksums in S3's header format, which is base64. A CRC32 (the zlib and Ethernet polynomial) is big-endian. */
import { createHash } from 'node:crypto';
import { crc32 } from 'node:zlib';

/**
 * Which checksum accompanies an upload. `md5` uses Content-MD5, which every server accepts. `crc32` uses its own
 * header, whose value the server stores with the object and returns on reads.
 */
export type S3Checksums = 'crc32' | 'md5' | 'none';

/** Returns the put parameters that carry the body's checksum. */
export function checksumOf(
  bytes: Uint8Array,
  kind: S3Checksums,
): { ContentMD5?: string; ChecksumAlgorithm?: 'CRC32'; ChecksumCRC32?: string } {
  if (kind === 'crc32') return { ChecksumAlgorithm: 'CRC32', ChecksumCRC32: checksumToBase64(crc32(bytes)) };
  return kind === 'md5' ? { ContentMD5: md5ToBase64(bytes) } : {};
}

export function md5ToBase64(bytes: Uint8Array | string): string {
  return createHash('md5').update(bytes).digest('base64');
}

export function checksumToBase64(checksum: number): string {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32BE(checksum);
  return bytes.toString('base64');
}

/**
 * Returns the full-object checksum, if the server reported one. A checksum of the parts' checksums (`COMPOSITE`, "…-3")
 * is ignored.
 */
export function wholeChecksum(output: { ChecksumCRC32?: string; ChecksumType?: string }): number | undefined {
  const text = output.ChecksumCRC32;
  if (text === undefined || text.length !== 8 || output.ChecksumType === 'COMPOSITE') return undefined;
  return Buffer.from(text, 'base64').readUInt32BE();
}
