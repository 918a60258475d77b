/** Encrypts and decrypts files during their transfer, with bounded memory and no temporary file. */
import { Transform, type TransformCallback } from 'node:stream';
import { crc32 } from 'node:zlib';
import { ObjectStoreError, type SizedSource } from '../object-store.ts';
import { HEADER_BYTES, ObjectCipher, PLAIN, SEALED, sealedSize } from './cipher.ts';

/** Limits how long the encryption blocks the event loop. */
const SEGMENTS_AT_A_TIME = 16;

/** Returns the encrypted form of a file. A read is short only at the end. */
export function encryptedSource(key: string, name: string, plain: SizedSource): SizedSource {
  const cipher = ObjectCipher.create(key, name);
  const sizeBytes = sealedSize(plain.sizeBytes);
  const read = async (target: Buffer, offset: number, length: number, position: number) => {
    const end = Math.min(position + length, sizeBytes);
    const scratch = Buffer.allocUnsafe(Math.min(plain.sizeBytes, PLAIN.startOf(SEGMENTS_AT_A_TIME + 1)));
    let at = position;
    while (at < end) {
      const first = SEALED.segmentAt(at);
      const next = Math.min(first + SEGMENTS_AT_A_TIME, SEALED.segmentAt(end - 1) + 1);
      const [from, to] = [PLAIN.startOf(first), Math.min(PLAIN.startOf(next), plain.sizeBytes)];
      const { bytesRead } = await plain.file.read(scratch, 0, to - from, from);
      if (bytesRead !== to - from) throw new ObjectStoreError('rejected', `${name} changed during its upload`);
      const parts = cipher.encrypt(first, scratch.subarray(0, bytesRead), to === plain.sizeBytes);
      let partStart = first === 0 ? 0 : SEALED.startOf(first);
      for (const part of first === 0 ? [cipher.header, ...parts] : parts) {
        if (at < end) at += part.subarray(at - partStart, end - partStart).copy(target, offset + at - position);
        partStart += part.length;
      }
    }
    return { bytesRead: at - position };
  };
  return { file: { read }, sizeBytes };
}

/** Decrypts a whole object, and computes the size and CRC32 of its content. */
export class DecryptingStream extends Transform {
  sizeBytes = 0;
  crc32 = 0;
  readonly #open: (start: Buffer) => ObjectCipher;
  #cipher: ObjectCipher | undefined;
  /** The index of the first segment that is still pending. */
  #segment = 0;
  #pending: Buffer[] = [];
  #receivedBytes = 0;

  constructor(key: string, name: string) {
    super();
    this.#open = (start) => ObjectCipher.open(key, name, start);
  }

  override _transform(chunk: Buffer, _encoding: BufferEncoding, done: TransformCallback): void {
    this.#pending.push(chunk);
    this.#receivedBytes += chunk.length;
    // The segment with the latest byte must wait, because it may be the last one.
    const latest = SEALED.segmentAt(this.#receivedBytes - 1);
    done(latest - this.#segment >= SEGMENTS_AT_A_TIME ? this.#decryptBefore(latest) : undefined);
  }

  override _flush(done: TransformCallback): void {
    done(this.#decryptBefore(Infinity));
  }

  #decryptBefore(next: number): Error | undefined {
    try {
      const received = Buffer.concat(this.#pending);
      this.#cipher ??= this.#open(received);
      const bytes = received.subarray(this.#segment === 0 ? HEADER_BYTES : 0);
      const length = SEALED.startOf(next) - SEALED.startOf(this.#segment);
      const content = Buffer.concat(this.#cipher.decrypt(this.#segment, bytes.subarray(0, length), next === Infinity));
      this.#pending = [bytes.subarray(length)];
      this.#segment = next;
      this.sizeBytes += content.length;
      this.crc32 = crc32(content, this.crc32);
      this.push(content);
      return undefined;
    } catch (error) {
      return error as Error;
    }
  }
}
