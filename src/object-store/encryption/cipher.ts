/**
 * The format of an encrypted object. From offset 16, it is Tink's AES-GCM-HKDF streaming AEAD, an instance of the
 * STREAM construction: https://developers.google.com/tink/streaming-aead/aes_gcm_hkdf_streaming
 *
 *   0   8   "STRATAE" and the format version, 1
 *   8   8   the key's ID, which tells a wrong key from an altered object
 *   16  1   40, the length of Tink's header
 *   17  32  a random salt
 *   49  7   a random nonce prefix
 *   56      segments: AES-256-GCM ciphertext and a 16-byte tag
 *
 * A segment has 64 KiB. The first is 40 bytes shorter, and the last has the rest. The object's key is
 * HKDF-SHA256(key, salt, the object's name). A segment's nonce is the prefix, its index (u32, big-endian), and a byte
 * that is 1 only in the last segment. An object can therefore not be renamed, truncated or reordered unnoticed.
 *
 * Keys have 32 bytes, and are passed as hex digits.
 */
import { createCipheriv, createDecipheriv, hkdfSync, randomBytes } from 'node:crypto';
import { KEY_BYTES, keyIdOf } from '../../base/trust/derived-keys.ts';
import { ObjectStoreError } from '../object-store.ts';

export const HEADER_BYTES = 56;

const MAGIC = Buffer.from('STRATAE\x01', 'latin1');
const TINK_AT = 16;
const SALT_AT = 17;
const NONCE_PREFIX_AT = 49;
const TINK_HEADER_BYTES = HEADER_BYTES - TINK_AT;
const SEGMENT_BYTES = 64 * 1024;
const TAG_BYTES = 16;
const CONTENT_BYTES = SEGMENT_BYTES - TAG_BYTES;

export function seal(key: string, name: string, bytes: Uint8Array): Buffer {
  const cipher = ObjectCipher.create(key, name);
  return Buffer.concat([cipher.header, ...cipher.encrypt(0, bytes, true)]);
}

/** Throws `damaged` unless `sealed` is exactly what `seal` returned for this key and name. */
export function unseal(key: string, name: string, sealed: Buffer): Buffer {
  return Buffer.concat(ObjectCipher.open(key, name, sealed).decrypt(0, sealed.subarray(HEADER_BYTES), true));
}

/** Positions in an object's content. */
export const PLAIN = {
  segmentAt: (offset: number): number => Math.floor((offset + TINK_HEADER_BYTES) / CONTENT_BYTES),
  startOf: (segment: number): number => Math.max(0, segment * CONTENT_BYTES - TINK_HEADER_BYTES),
};

/** Positions in the encrypted object. */
export const SEALED = {
  segmentAt: (offset: number): number => Math.max(0, Math.floor((offset - TINK_AT) / SEGMENT_BYTES)),
  startOf: (segment: number): number => Math.max(HEADER_BYTES, TINK_AT + segment * SEGMENT_BYTES),
};

export function sealedSize(plainBytes: number): number {
  return HEADER_BYTES + plainBytes + (PLAIN.segmentAt(plainBytes - 1) + 1) * TAG_BYTES;
}

export function plainSize(sealedBytes: number): number {
  return Math.max(0, sealedBytes - HEADER_BYTES - (SEALED.segmentAt(sealedBytes - 1) + 1) * TAG_BYTES);
}

/** Encrypts or decrypts the segments of one object. */
export class ObjectCipher {
  readonly header: Buffer;
  readonly #name: string;
  readonly #key: Buffer;

  private constructor(key: string, name: string, header: Buffer) {
    const salt = header.subarray(SALT_AT, NONCE_PREFIX_AT);
    this.header = header;
    this.#name = name;
    this.#key = Buffer.from(hkdfSync('sha256', Buffer.from(key, 'hex'), salt, name, KEY_BYTES));
  }

  static create(key: string, name: string): ObjectCipher {
    const fixed = [MAGIC, Buffer.from(keyIdOf(key), 'hex'), Buffer.of(TINK_HEADER_BYTES)];
    return new ObjectCipher(key, name, Buffer.concat([...fixed, randomBytes(HEADER_BYTES - SALT_AT)]));
  }

  /** `start` is the beginning of the encrypted object. Throws `damaged` unless its header belongs to `key`. */
  static open(key: string, name: string, start: Buffer): ObjectCipher {
    const hasMagic = MAGIC.equals(start.subarray(0, MAGIC.length));
    if (!hasMagic || start.length < HEADER_BYTES || start[TINK_AT] !== TINK_HEADER_BYTES) {
      throw altered(name, 'it does not begin like an encrypted object of format version 1');
    }
    const [found, expected] = [start.toString('hex', MAGIC.length, TINK_AT), keyIdOf(key)];
    if (found !== expected) {
      throw new ObjectStoreError('damaged', `${name} was encrypted with another key (${found}, not ${expected})`);
    }
    return new ObjectCipher(key, name, Buffer.from(start.subarray(0, HEADER_BYTES)));
  }

  /** Encrypts whole segments, from the segment `first`. `isEnd` is true if `bytes` reaches the end of the object. */
  encrypt(first: number, bytes: Uint8Array, isEnd: boolean): Buffer[] {
    return split(PLAIN, first, bytes).flatMap((segment, at, all) => {
      const cipher = createCipheriv('aes-256-gcm', this.#key, this.#nonce(first + at, isEnd && at === all.length - 1));
      const ciphertext = cipher.update(segment);
      cipher.final();
      return [ciphertext, cipher.getAuthTag()];
    });
  }

  /** The inverse of `encrypt`. Throws `damaged` if a segment is not authentic. */
  decrypt(first: number, bytes: Uint8Array, isEnd: boolean): Buffer[] {
    return split(SEALED, first, bytes).map((segment, at, all) => {
      const nonce = this.#nonce(first + at, isEnd && at === all.length - 1);
      const decipher = createDecipheriv('aes-256-gcm', this.#key, nonce, { authTagLength: TAG_BYTES });
      const content = decipher.update(segment.subarray(0, -TAG_BYTES));
      try {
        decipher.setAuthTag(segment.subarray(-TAG_BYTES)).final();
      } catch {
        throw altered(this.#name, `its segment at byte ${SEALED.startOf(first + at)} fails authentication`);
      }
      return content;
    });
  }

  #nonce(segment: number, isLast: boolean): Buffer {
    const nonce = Buffer.allocUnsafe(12);
    this.header.copy(nonce, 0, NONCE_PREFIX_AT);
    nonce.writeUInt32BE(segment, 7);
    nonce[11] = isLast ? 1 : 0;
    return nonce;
  }
}

/** Returns at least one segment, so that an empty object is authenticated too. */
function split({ startOf }: typeof PLAIN, first: number, bytes: Uint8Array): Uint8Array[] {
  const segments: Uint8Array[] = [];
  const base = startOf(first);
  for (let index = first; index === first || startOf(index) - base < bytes.length; index++) {
    segments.push(bytes.subarray(startOf(index) - base, startOf(index + 1) - base));
  }
  return segments;
}

function altered(name: string, reason: string): ObjectStoreError {
  return new ObjectStoreError('damaged', `${name} was altered or is corrupt: ${reason}`);
}
