/** Hashes the changes of a merge, so that a later run of the merge can be compared with a reviewed one. */
import { createHash, hash } from 'node:crypto';
import { tunable } from '../../base/process/tunable.ts';

/** Up to this many hashes are sorted and hashed again. Stored reviews depend on that. More of them are summed. */
const SORTED_MAX = tunable('MERGE_SORTED_COUNT', 500_000);

/** A SHA-256 digest of JSON values that does not depend on their order. A repeated value counts each time. */
export class SetDigest {
  readonly #hashes: string[] = [];
  #sum: bigint | undefined;

  add(value: unknown): void {
    this.#hashes.push(hash('sha256', JSON.stringify(value), 'base64'));
    if (this.#sum === undefined && this.#hashes.length <= SORTED_MAX) return;
    for (const each of this.#hashes.splice(0)) {
      this.#sum = (this.#sum ?? 0n) + BigInt(`0x${Buffer.from(each, 'base64').toString('hex')}`);
    }
  }

  text(): string {
    if (this.#sum !== undefined) return hash('sha256', `sum ${this.#sum}`);
    const digest = createHash('sha256');
    for (const each of this.#hashes.sort()) digest.update(each);
    return digest.digest('hex');
  }
}
