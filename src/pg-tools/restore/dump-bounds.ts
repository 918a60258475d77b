/**
 * Decides whether a script from pg_dump is complete. pg_dump marks the start and the end of its output twice: with
 * comments and, since 2025, with `\restrict` and `\unrestrict`. Tools remove one or the other, so either pair counts.
 * Only marks between statements count, because table data and function bodies can contain the same text.
 */
import { CliError } from '../../base/cli-error.ts';

const HEADER = '-- PostgreSQL database dump';
const TRAILER = '-- PostgreSQL database dump complete';
/**
 * Matches a statement that every version of pg_dump writes before the first object. It identifies a script as pg_dump's
 * output even if the comments were removed.
 */
export const PG_DUMP_PREAMBLE = /^SET check_function_bodies = false\b/;

export function isDumpHeader(line: string): boolean {
  return line.trimEnd() === HEADER;
}

export class DumpBounds {
  #isHeaderOpen = false;
  #isRestricted = false;
  #isInDump = false;

  /**
   * Checks a script's comment for pg_dump's start and end markers. Returns true for the end marker. Throws if another
   * dump starts before the current one has ended.
   */
  noteComment(text: string, line: number): boolean {
    const comment = text.trimEnd();
    if (comment === HEADER) {
      if (this.#isHeaderOpen) throw incomplete(`another dump starts at line ${line}, before the line "${TRAILER}"`);
      this.#isHeaderOpen = true;
    }
    if (comment !== TRAILER) return false;
    this.#isHeaderOpen = this.#isRestricted = this.#isInDump = false;
    return true;
  }

  noteCommand(name: string): void {
    if (name === 'restrict' || name === 'unrestrict') this.#isRestricted = name === 'restrict';
  }

  /**
   * Called for each statement of a script. Throws if the file ends in the middle of a statement that pg_dump wrote.
   * `isTerminated` is true if the statement ends with a semicolon, which pg_dump always writes.
   */
  noteStatement(beginning: string, isTerminated: boolean, line: number): void {
    // An unterminated statement means that the dump is truncated. Do not throw here if the dump began with pg_dump's
    // header comment, because `assertComplete` then reports the truncation with a clearer message.
    if (!isTerminated && this.#isInDump && !this.#isHeaderOpen)
      throw incomplete(`unexpected end of file in the statement at line ${line}`);
    this.#isInDump ||= PG_DUMP_PREAMBLE.test(beginning);
  }

  /** Throws if the dump is truncated. Call it at the end of the script. */
  assertComplete(): void {
    if (this.#isHeaderOpen) throw incomplete(`the final line "${TRAILER}" is missing`);
    if (this.#isRestricted) throw incomplete('the final line "\\unrestrict" is missing');
  }
}

function incomplete(reason: string): CliError {
  return new CliError(`the dump is incomplete: ${reason}`);
}
