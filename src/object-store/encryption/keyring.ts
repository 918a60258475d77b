/**
 * A platform has one random *master key*, from which the keys of its objects are derived. A store's *keyring* holds the
 * master key once for each valid *recovery key*, so a change of the recovery key rewrites no data.
 *
 *   keyring/<master key's ID>-<recovery key's ID>    `Master` as JSON, encrypted under the recovery key (cipher.ts)
 *   keyring/<the same>-copy                          the same bytes, because nothing can be recovered without them
 *
 * A name always has the same meaning, so a late put of a replaced platform overwrites nothing of value.
 */
import { randomBytes } from 'node:crypto';
import { StrataError } from '../../base/errors.ts';
import { deriveKey, KEY_BYTES, keyIdOf } from '../../base/trust/derived-keys.ts';
import { parseRecoveryKey } from '../../base/trust/recovery-key-file.ts';
import { type CallOptions, type ObjectStore } from '../object-store.ts';
import { seal, unseal } from './cipher.ts';
import { originalName, readEitherCopy } from './copies.ts';

export interface Keys {
  /** Encrypts the metadata, the secrets and backups. */
  readonly metadataKey: string;
  /** Encrypts all objects of the platform's store. Undefined if that store is not encrypted. */
  readonly dataKey?: string | undefined;
}

export interface Master {
  readonly key: string;
  readonly encryptsData: boolean;
}

/** An object of a keyring. */
export interface WrappedMaster {
  readonly name: string;
  readonly base64: string;
}

const PREFIX = 'keyring/';

/** Throws `not-found` if the store has no keyring, and `forbidden` if the recovery key is not one of its keys. */
export async function openKeyring(store: ObjectStore, recoveryKey: string): Promise<Keys> {
  return keysOf(await readMaster(store, recoveryKey));
}

export async function readMaster(store: ObjectStore, recoveryKey: string): Promise<Master> {
  const id = recoveryKeyId(recoveryKey);
  const names = [...new Set((await listKeyring(store)).map(originalName))];
  if (names.length === 0) {
    const next = 'check its location; only Strata 0.10 and later store what a recovery needs';
    throw new StrataError('not-found', `${store.description} has no keyring: ${next}`);
  }
  const name = names.find((each) => idsOf(each).recovery === id);
  if (name === undefined) {
    const ids = names.map((each) => idsOf(each).recovery).join(' or ');
    throw new StrataError(
      'forbidden',
      `wrong recovery key: ${store.description} needs the key with ID ${ids}, not ${id}`,
    );
  }
  const key = parseRecoveryKey(recoveryKey);
  return readEitherCopy(store, name, (bytes) => JSON.parse(String(unseal(key, name, bytes))) as Master);
}

export async function listKeyring(store: ObjectStore, options?: CallOptions): Promise<string[]> {
  return (await store.list(PREFIX, options)).objects.map(({ name }) => name);
}

/** Returns the IDs of the two keys in the name of a keyring's object. */
export function idsOf(name: string): { readonly master: string; readonly recovery: string } {
  const [master = '', recovery = ''] = name.slice(PREFIX.length).split('-');
  return { master, recovery };
}

export function newMaster(encryptsData: boolean): Master {
  return { key: randomBytes(KEY_BYTES).toString('hex'), encryptsData };
}

export function keysOf({ key, encryptsData }: Master): Keys {
  return { metadataKey: deriveKey(key, 'metadata'), dataKey: encryptsData ? deriveKey(key, 'data') : undefined };
}

export function wrapMaster(master: Master, recoveryKey: string): WrappedMaster {
  const name = `${PREFIX}${keyIdOf(master.key)}-${recoveryKeyId(recoveryKey)}`;
  const sealed = seal(parseRecoveryKey(recoveryKey), name, Buffer.from(JSON.stringify(master)));
  return { name, base64: sealed.toString('base64') };
}

export function newRecoveryKey(): string {
  const key = randomBytes(KEY_BYTES).toString('hex');
  return `strata-recovery-1-${key}${keyIdOf(key).slice(0, 4)}`;
}

export function recoveryKeyId(recoveryKey: string): string {
  return keyIdOf(parseRecoveryKey(recoveryKey));
}
