/** A wrapper that encrypts the content of objects (cipher.ts). Sizes and ranges refer to the unencrypted content. */
import { LRUCache } from 'lru-cache';
import { checkName, checkRange, isObjectError, ObjectStoreError } from '../object-store.ts';
import type {
  CallOptions,
  Downloaded,
  FileOptions,
  ListOptions,
  ListPage,
  ObjectInfo,
  ObjectStore,
  PutOptions,
  RangeOptions,
  SizedSource,
} from '../object-store.ts';
import { HEADER_BYTES, ObjectCipher, PLAIN, plainSize, seal, SEALED, sealedSize, unseal } from './cipher.ts';
import { DecryptingStream, encryptedSource } from './file-cipher.ts';

/** The objects that are read before the key is known: the store's identity, its keyring and its owners. */
const UNENCRYPTED = /^(?:platform$|keyring\/|owners\/)/;
const CIPHERS_MAX = 4096;

export class EncryptedStore implements ObjectStore {
  readonly description: string;
  readonly supportsIfAbsent: boolean;
  readonly ownerEpoch: number | undefined;
  readonly #inner: ObjectStore;
  readonly #key: string;
  /** Saves a range read the request for the object's header. */
  readonly #ciphers = new LRUCache<string, ObjectCipher>({ max: CIPHERS_MAX });

  constructor(inner: ObjectStore, key: string) {
    this.description = inner.description;
    this.supportsIfAbsent = inner.supportsIfAbsent;
    this.ownerEpoch = inner.ownerEpoch;
    this.#inner = inner;
    this.#key = key;
  }

  async put(name: string, bytes: Uint8Array, options?: PutOptions): Promise<void> {
    checkName(name);
    await this.#inner.put(name, UNENCRYPTED.test(name) ? bytes : seal(this.#key, name, bytes), options);
  }

  putFile(name: string, path: string, options?: PutOptions & FileOptions): Promise<void> {
    if (UNENCRYPTED.test(name)) return this.#inner.putFile(name, path, options);
    const encode = (plain: SizedSource): SizedSource => encryptedSource(this.#key, name, plain);
    return this.#inner.putFile(name, path, { ...options, share: false, encode });
  }

  async get(name: string, options?: CallOptions): Promise<Buffer> {
    const bytes = await this.#inner.get(name, options);
    return UNENCRYPTED.test(name) ? bytes : unseal(this.#key, name, bytes);
  }

  async getRange(name: string, start: number, end: number, options: RangeOptions = {}): Promise<Buffer> {
    checkRange(name, start, end);
    if (UNENCRYPTED.test(name) || start === end) return this.#inner.getRange(name, start, end, options);
    try {
      return await this.#decryptRange(name, start, end, options);
    } catch (error) {
      if (!isObjectError(error, 'damaged')) throw error;
      // The object may have been written again, with a new header.
      this.#ciphers.delete(name);
      return this.#decryptRange(name, start, end, options);
    }
  }

  async getToFile(name: string, path: string, options?: FileOptions): Promise<Downloaded> {
    if (UNENCRYPTED.test(name)) return this.#inner.getToFile(name, path, options);
    let latest: DecryptingStream | undefined;
    const decode = (): DecryptingStream => (latest = new DecryptingStream(this.#key, name));
    await this.#inner.getToFile(name, path, { ...options, share: false, decode });
    return { sizeBytes: latest!.sizeBytes, crc32: latest!.crc32 };
  }

  async head(name: string, options?: CallOptions): Promise<ObjectInfo> {
    const info = await this.#inner.head(name, options);
    return UNENCRYPTED.test(name) ? info : { ...info, sizeBytes: plainSize(info.sizeBytes), crc32: undefined };
  }

  async list(prefix: string, options?: ListOptions): Promise<ListPage> {
    const page = await this.#inner.list(prefix, options);
    const objects = page.objects.map((object) =>
      UNENCRYPTED.test(object.name) ? object : { ...object, sizeBytes: plainSize(object.sizeBytes) },
    );
    return { ...page, objects };
  }

  delete(name: string, options?: CallOptions): Promise<void> {
    return this.#inner.delete(name, options);
  }

  deleteMany(names: readonly string[], options?: CallOptions): Promise<void> {
    return this.#inner.deleteMany(names, options);
  }

  removeUnfinished(olderThanMs: number, options?: CallOptions): Promise<number> {
    return this.#inner.removeUnfinished(olderThanMs, options);
  }

  async #decryptRange(name: string, start: number, end: number, given: RangeOptions): Promise<Buffer> {
    const { objectSizeBytes, ...options } = given;
    const sizeBytes = objectSizeBytes ?? (await this.head(name, options)).sizeBytes;
    if (end > sizeBytes) throw new ObjectStoreError('damaged', `${name} ends at byte ${sizeBytes}, before ${end}`);
    const first = PLAIN.segmentAt(start);
    const sealedEnd = Math.min(SEALED.startOf(PLAIN.segmentAt(end - 1) + 1), sealedSize(sizeBytes));
    const [cipher, sealed] = await Promise.all([
      this.#cipherOf(name, options),
      this.#inner.getRange(name, SEALED.startOf(first), sealedEnd, options),
    ]);
    const parts = cipher.decrypt(first, sealed, sealedEnd === sealedSize(sizeBytes));
    return Buffer.concat(parts.with(0, parts[0]!.subarray(start - PLAIN.startOf(first))), end - start);
  }

  async #cipherOf(name: string, options: CallOptions): Promise<ObjectCipher> {
    const known = this.#ciphers.get(name);
    if (known !== undefined) return known;
    const cipher = ObjectCipher.open(this.#key, name, await this.#inner.getRange(name, 0, HEADER_BYTES, options));
    this.#ciphers.set(name, cipher);
    return cipher;
  }
}
