/**
 * A client's prepared statements by name. Their total size is limited, because they are stored in the proxy's memory,
 * which all projects share.
 */
import { SessionError } from '../session-error.ts';
import type { Prepared } from '../statements.ts';

const MIB = 1024 * 1024;
const BYTES_MAX = 128 * MIB;
/** The approximate memory overhead of a statement, besides its name and text. */
const OVERHEAD_BYTES = 1024;

export class NamedStatements extends Map<string, Prepared> {
  #bytes = 0;

  /**
   * Throws a SessionError if a Parse message of this length would exceed the memory limit for a client's prepared
   * statements.
   */
  assertRoom(messageBytes: number): void {
    if (this.#bytes + messageBytes + OVERHEAD_BYTES <= BYTES_MAX) return;
    throw new SessionError(
      '54000',
      `the prepared statements of a pooled session cannot exceed ${BYTES_MAX / MIB} MiB`,
      {
        hint:
          `The session has ${this.size} prepared statements. Close those that it no longer needs, ` +
          'or use a direct connection.',
      },
    );
  }

  override set(name: string, prepared: Prepared): this {
    this.delete(name);
    this.#bytes += bytesOf(name, prepared);
    return super.set(name, prepared);
  }

  override delete(name: string): boolean {
    const prepared = this.get(name);
    if (prepared !== undefined) this.#bytes -= bytesOf(name, prepared);
    return super.delete(name);
  }

  override clear(): void {
    this.#bytes = 0;
    super.clear();
  }
}

function bytesOf(name: string, { statement }: Prepared): number {
  return name.length + statement.definition.length + OVERHEAD_BYTES;
}
