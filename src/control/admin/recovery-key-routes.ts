/** API routes that show, confirm and change the recovery key. Showing it is a POST, so that it is audited. */
import type { RecoveryKeyStatus } from '../../api/v2/accounts.ts';
import type { ApiScope } from '../routes/serve.ts';

/** Implemented by orchestration/storage/recovery-keys.ts. */
export interface RecoveryKeyAdmin {
  status(): RecoveryKeyStatus;
  /** What the operator still has to do, for `strata doctor`. */
  advice(): readonly string[];
  reveal(): string;
  /** Resolves to a new key, once that key opens the object store. */
  change(): Promise<string>;
  /** Revokes all other keys. Throws `bad-request` unless `key` is the current one. */
  confirm(key: string): Promise<void>;
}

export function registerRecoveryKey({ serve }: ApiScope, keys: RecoveryKeyAdmin): void {
  serve('GET /recovery_key', () => keys.status());
  serve('POST /recovery_key/reveal', () => ({ key: keys.reveal() }));
  serve('POST /recovery_key/change', async () => ({ key: await keys.change() }));
  serve('POST /recovery_key/confirm', async ({ body }) => {
    await keys.confirm(body.key);
    return keys.status();
  });
}
