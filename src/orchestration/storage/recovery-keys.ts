/** Keeps the keyring in the platform's object store current, and serves `strata recovery-key`. */
import type { Storage } from '../../api/control.ts';
import type { RecoveryKeyStatus } from '../../api/v2/accounts.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Cleanup } from '../../base/process/cleanup.ts';
import type { RecoveryKeyAdmin } from '../../control/admin/recovery-key-routes.ts';
import { listKeyring } from '../../object-store/encryption/keyring.ts';
import type { CallOptions, ObjectStore } from '../../object-store/object-store.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { replacedAtMs } from '../../object-store/ownership.ts';
import type { PlatformKeys } from './platform-keys.ts';

const TIMEOUT_MS = 10_000;
const RETRY_MS = 5_000;
/** A keyring that the store has lost or corrupted is written again within this time. */
const CHECK_MS = 60 * 60_000;

/** The places besides the store's keyring that a change of the key must reach. */
interface KeyHolders {
  readonly storage: Pick<Storage, 'storeMetadata'>;
  readonly backups: { readonly location: string; readonly isPaused: boolean } | undefined;
}

export class RecoveryKeys implements RecoveryKeyAdmin {
  readonly #keys: PlatformKeys;
  readonly #store: ObjectStore;
  readonly #holders: KeyHolders;
  readonly #mutex = new KeyedMutex();
  readonly #closing = new AbortController();
  readonly #call: CallOptions = { signal: this.#closing.signal, timeoutMs: TIMEOUT_MS };
  #timer: NodeJS.Timeout | undefined;
  #failure: string | undefined;

  constructor(keys: PlatformKeys, store: ObjectStore, cleanup: Cleanup, holders: KeyHolders) {
    this.#holders = holders;
    this.#keys = keys;
    this.#store = store;
    if (store.ownerEpoch !== undefined) keys.ensure();
    keys.removeRevokedFile();
    cleanup.add(() => {
      this.#closing.abort();
      clearTimeout(this.#timer);
    });
  }

  /** Resolves after one attempt, and schedules the next. `advice` reports a failure. */
  async publish(): Promise<void> {
    if (this.#store.ownerEpoch === undefined) return;
    try {
      await this.#mutex.run('keyring', async () => {
        // A replaced platform must not bring back a key that its successor has revoked.
        if (await this.#isReplaced()) return;
        await this.#keys.removeLostMaster(this.#store, this.#call);
        await this.#keys.publish(this.#store, this.#call);
      });
      this.#failure = undefined;
    } catch (error) {
      this.#failure = `could not update the keyring in the object store: ${toStrataError(error).message}`;
    }
    clearTimeout(this.#timer);
    if (this.#closing.signal.aborted) return;
    this.#timer = setTimeout(() => void this.publish(), this.#failure === undefined ? CHECK_MS : RETRY_MS).unref();
  }

  async publishOrThrow(): Promise<void> {
    await this.publish();
    if (this.#failure !== undefined) throw new StrataError('unavailable', this.#failure);
  }

  advice(): string[] {
    const reminder =
      'a recovery needs the recovery key: save the output of "strata recovery-key show" on another machine, ' +
      'then run "strata recovery-key confirm --key-file FILE"';
    // A store that has no owner epoch is inside the data directory.
    const isExposed = this.#store.ownerEpoch !== undefined && this.#keys.dataKey === undefined;
    const conversion =
      'the object store is not encrypted: see "Convert an existing store" in docs/operations/encryption.md';
    return [
      ...(this.#keys.status?.isConfirmed === false ? [reminder] : []),
      ...(isExposed ? [conversion] : []),
      ...(this.#failure === undefined ? [] : [this.#failure]),
    ];
  }

  status(): RecoveryKeyStatus {
    const { status, dataKey } = this.#keys;
    return { id: status?.id ?? null, confirmed: status?.isConfirmed ?? false, encrypted: dataKey !== undefined };
  }

  reveal(): string {
    return this.#keys.reveal();
  }

  async change(): Promise<string> {
    await this.#publishNow();
    const recoveryKey = this.#keys.change();
    await this.#publishNow();
    return recoveryKey;
  }

  async confirm(recoveryKey: string): Promise<void> {
    await this.#publishNow();
    this.#keys.confirm(recoveryKey, await listKeyring(this.#store, this.#call));
    await this.#publishNow();
  }

  async #publishNow(): Promise<void> {
    await this.publish();
    if (this.#failure !== undefined) throw new StrataError('unavailable', `${this.#failure}; run the command again`);
    if (await this.#isReplaced()) {
      throw new StrataError('conflict', 'a recovery has replaced this platform: run the command on the new one');
    }
    // A recovery with older metadata would return to the previous key.
    if ((await this.#holders.storage.storeMetadata?.(TIMEOUT_MS)) === false) {
      throw new StrataError('unavailable', 'could not upload the metadata to the object store; run the command again');
    }
    await this.#publishToBackups();
  }

  /** Cannot wait for the next backup, because the operator may discard the previous key at once. */
  async #publishToBackups(): Promise<void> {
    const { backups } = this.#holders;
    if (backups === undefined) return;
    if (backups.isPaused) throw new StrataError('conflict', 'the scheduled backups are paused: see "strata doctor"');
    const store = await openObjectStore(backups.location);
    try {
      if ((await listKeyring(store, this.#call)).length > 0) await this.#keys.publish(store, this.#call);
    } catch (error) {
      const what = `could not update the keyring of the scheduled backups: ${toStrataError(error).message}`;
      throw new StrataError('unavailable', `${what}; run the command again`);
    }
  }

  async #isReplaced(): Promise<boolean> {
    const { ownerEpoch } = this.#store;
    return ownerEpoch !== undefined && (await replacedAtMs(this.#store, ownerEpoch, this.#call)) !== undefined;
  }
}
