/**
 * Logical messages in WAL: a prefix and arbitrary bytes, which Postgres ignores during replay. See
 * replication/message.h. The resource manager is RM_LOGICALMSG.
 *
 *   offset  size  field
 *        0     4  database OID; 0 in Strata's messages, so sessions cannot forge them and subscribers never see them
 *        4     4  zero: not transactional
 *        8     8  length of the prefix, including its terminating zero byte
 *       16     8  length of the message
 *       24        the prefix, a zero byte, the message
 */

const HEADER_BYTES = 24;

/** Encodes the main data of a logical message WAL record with this prefix and payload. */
export function encodeLogicalMessage(prefix: string, message: Buffer): Buffer {
  const name = Buffer.from(`${prefix}\0`);
  const header = Buffer.alloc(HEADER_BYTES);
  header.writeUInt32LE(name.length, 8);
  header.writeUInt32LE(message.length, 16);
  return Buffer.concat([header, name, message]);
}

/** Returns the message in a record's main data, or undefined unless it is a Strata message with this prefix. */
export function logicalMessageOf(prefix: string, mainData: Buffer): Buffer | undefined {
  const name = Buffer.from(`${prefix}\0`);
  const start = HEADER_BYTES + name.length;
  if (mainData.length < start || mainData.readUInt32LE(0) !== 0) return undefined;
  return mainData.subarray(HEADER_BYTES, start).equals(name) ? mainData.subarray(start) : undefined;
}
