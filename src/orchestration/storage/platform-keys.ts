/**
 * The keys of a running platform (object-store/encryption/keyring.ts). The master key and the keyring's objects are in
 * the metadata, so every control plane has them. The recovery key is only in a file, which is never uploaded, and which
 * the platform needs only to show the key.
 *
 * After a change, the previous recovery key stays valid until the operator confirms that they have the new one.
 */
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import { keyIdOf } from '../../base/trust/derived-keys.ts';
import { readRecoveryKey } from '../../base/trust/recovery-key-file.ts';
import { PASSWORD_KEY_FILE_NAME, SecretBox } from '../../control/core/secrets.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { bothNames } from '../../object-store/encryption/copies.ts';
import {
  idsOf,
  type Keys,
  keysOf,
  listKeyring,
  type Master,
  newMaster,
  newRecoveryKey,
  readMaster,
  recoveryKeyId,
  wrapMaster,
  type WrappedMaster,
} from '../../object-store/encryption/keyring.ts';
import type { CallOptions, ObjectStore } from '../../object-store/object-store.ts';
import { IDENTITY_NAME } from './object-store.ts';

export const RECOVERY_KEY_FILE_NAME = 'recovery-key';

/** The setting `keyring`, which is stored as JSON and encrypted like a role's password. */
interface StoredKeys {
  readonly master: Master;
  /** One for each valid recovery key. The current key is last. */
  readonly valid: readonly WrappedMaster[];
  /** The IDs of the recovery keys that must no longer work. */
  readonly revoked: readonly string[];
  readonly isConfirmed: boolean;
}

export class PlatformKeys {
  readonly file: string;
  readonly #dataDirectory: string;
  readonly #settings: Pick<Settings, 'get' | 'set'>;

  constructor(dataDirectory: string, settings: Pick<Settings, 'get' | 'set'>) {
    this.file = join(dataDirectory, RECOVERY_KEY_FILE_NAME);
    this.#dataDirectory = dataDirectory;
    this.#settings = settings;
  }

  /** Undefined unless the object store is encrypted. */
  get dataKey(): string | undefined {
    const stored = this.#read();
    return stored && keysOf(stored.master).dataKey;
  }

  /** Undefined if the platform has not needed keys yet. */
  get status(): { readonly id: string; readonly isConfirmed: boolean } | undefined {
    const stored = this.#read();
    return stored && { id: currentId(stored), isConfirmed: stored.isConfirmed };
  }

  /** Returns the keys, and creates them at the first call. Only that call can choose `encryptsData`. */
  ensure(encryptsData = false): Keys {
    return keysOf(this.#ensure(encryptsData).master);
  }

  /** Throws `conflict` unless `startEncrypting` can work. It needs every valid recovery key. */
  assertCanEncrypt(): void {
    const stored = this.#read();
    if (stored === undefined || stored.master.encryptsData) return;
    if (stored.valid.length > 1)
      throw new StrataError('conflict', 'the recovery key is being changed: run "strata recovery-key confirm" first');
    if (this.#idInFile() === currentId(stored)) return;
    const next = 'copy your saved key to that file until the move has ended';
    throw new StrataError('conflict', `${this.file} does not hold the current recovery key: ${next}`);
  }

  /** Returns what `dataKey` will be after `startEncrypting`. */
  futureDataKey(): string {
    return keysOf({ ...this.#ensure().master, encryptsData: true }).dataKey!;
  }

  /** For a move to an encrypted store. The master key and the recovery key stay, so earlier backups still open. */
  startEncrypting(): void {
    this.assertCanEncrypt();
    const stored = this.#ensure();
    if (stored.master.encryptsData) return;
    const master = { ...stored.master, encryptsData: true };
    this.#write({ ...stored, master, valid: [wrapMaster(master, readRecoveryKey(this.file))] });
  }

  /** Takes the keys from the store's keyring if the metadata is a copy from before they existed. */
  async adopt(store: ObjectStore): Promise<void> {
    if (this.#read() !== undefined) return;
    const names = await listKeyring(store);
    if (names.length === 0) return;
    const hasKey = names.some((name) => idsOf(name).recovery === this.#idInFile());
    if (!hasKey && (await this.#isOwnPlainStore(store))) return;
    this.#create(await readMaster(store, readRecoveryKey(this.file)));
  }

  /**
   * Deletes the keyring of a master key that the metadata has lost, and that `adopt` did not bring back. In the
   * platform's own unencrypted store, that key protected only the uploaded metadata, which is now uploaded again.
   */
  async removeLostMaster(store: ObjectStore, options?: CallOptions): Promise<void> {
    const id = keyIdOf(this.#ensure().master.key);
    const lost = (await listKeyring(store, options)).filter((name) => idsOf(name).master !== id);
    if (lost.length > 0 && (await this.#isOwnPlainStore(store, options))) await store.deleteMany(lost, options);
  }

  /** Makes the valid recovery keys open `store`, and the revoked ones fail. Writes only what differs. */
  async publish(store: ObjectStore, options?: CallOptions): Promise<void> {
    const names = await listKeyring(store, options);
    const { master, valid, revoked } = this.#ensure();
    if (names.some((name) => idsOf(name).master !== keyIdOf(master.key))) {
      const next = 'choose another bucket, prefix or directory';
      throw new StrataError('conflict', `${store.description} has the keyring of another platform: ${next}`);
    }
    for (const { name, base64 } of valid) {
      const bytes = Buffer.from(base64, 'base64');
      for (const each of bothNames(name)) {
        const isIntact = names.includes(each) && bytes.equals(await store.get(each, options));
        if (!isIntact) await store.put(each, bytes, options);
      }
    }
    for (const name of names) if (revoked.includes(idsOf(name).recovery)) await store.delete(name, options);
  }

  /** Returns the current recovery key. Throws `not-found` if this host does not have it. */
  reveal(): string {
    const id = currentId(this.#ensure());
    if (this.#idInFile() === id) return readRecoveryKey(this.file);
    const next = 'use your saved copy, or run "strata recovery-key change"';
    throw new StrataError('not-found', `${this.file} does not hold the current recovery key (ID ${id}): ${next}`);
  }

  /** Adds a recovery key, and returns it. It takes effect with the next `publish`. */
  change(): string {
    const stored = this.#ensure();
    const recoveryKey = newRecoveryKey();
    this.#write({ ...stored, valid: [...stored.valid, wrapMaster(stored.master, recoveryKey)], isConfirmed: false });
    writeRecoveryKey(this.#dataDirectory, recoveryKey);
    return recoveryKey;
  }

  /** Records that the operator has the current key, and revokes all others, including those in the `listed` keyring. */
  confirm(recoveryKey: string, listed: readonly string[]): void {
    const stored = this.#ensure();
    const [given, id] = [recoveryKeyId(recoveryKey), currentId(stored)];
    if (given !== id) {
      const next = 'save the output of "strata recovery-key show"';
      throw new StrataError('bad-request', `wrong recovery key: the current key has ID ${id}, not ${given}: ${next}`);
    }
    const known = [...stored.valid.map(({ name }) => name), ...listed].map((name) => idsOf(name).recovery);
    const revoked = [...new Set([...stored.revoked, ...known])].filter((each) => each !== id);
    this.#write({ ...stored, valid: stored.valid.slice(-1), revoked, isConfirmed: true });
  }

  /** Removes the key file if another control plane has revoked its key, so that nobody saves a useless copy. */
  removeRevokedFile(): void {
    if (this.#read()?.revoked.includes(this.#idInFile() ?? '')) rmSync(this.file);
  }

  /** Takes over the key file of another control plane, if it holds the current key. */
  acceptFile(content: string): void {
    if (idOf(() => content) === (this.status?.id ?? '')) writeRecoveryKey(this.#dataDirectory, content.trim());
  }

  async #isOwnPlainStore(store: ObjectStore, options?: CallOptions): Promise<boolean> {
    const identity = String(await store.get(IDENTITY_NAME, options));
    return identity.endsWith(` ${this.#settings.get('object-store-id')}\n`);
  }

  #idInFile(): string | undefined {
    return idOf(() => readRecoveryKey(this.file));
  }

  #ensure(encryptsData = false): StoredKeys {
    return this.#read() ?? this.#create(newMaster(encryptsData));
  }

  #create(master: Master): StoredKeys {
    if (!existsSync(this.file)) writeRecoveryKey(this.#dataDirectory, newRecoveryKey());
    const stored = { master, valid: [wrapMaster(master, readRecoveryKey(this.file))], revoked: [], isConfirmed: false };
    this.#write(stored);
    return stored;
  }

  #read(): StoredKeys | undefined {
    const value = this.#settings.get('keyring');
    if (value === undefined) return undefined;
    const box = this.#box();
    try {
      return JSON.parse(box.open(Buffer.from(value, 'base64'), 'keyring')) as StoredKeys;
    } catch {
      const path = join(this.#dataDirectory, PASSWORD_KEY_FILE_NAME);
      const next = 'restore the file from a backup, or run "strata recover"';
      throw new StrataError('conflict', `${path} does not decrypt the keys in the metadata: ${next}`);
    }
  }

  #write(stored: StoredKeys): void {
    this.#settings.set('keyring', this.#box().seal(JSON.stringify(stored), 'keyring').toString('base64'));
  }

  #box(): SecretBox {
    return SecretBox.fromFile(join(this.#dataDirectory, PASSWORD_KEY_FILE_NAME));
  }
}

export function writeRecoveryKey(dataDirectory: string, recoveryKey: string): void {
  writeFileDurably(join(dataDirectory, RECOVERY_KEY_FILE_NAME), `${recoveryKey}\n`, 0o600);
}

/** Returns undefined if the recovery key cannot be read or is invalid. */
function idOf(read: () => string): string | undefined {
  try {
    return recoveryKeyId(read());
  } catch {
    return undefined;
  }
}

function currentId({ valid }: StoredKeys): string {
  return idsOf(valid.at(-1)!.name).recovery;
}
