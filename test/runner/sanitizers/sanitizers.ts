/**
 * Builds a preloaded library with AddressSanitizer and UBSan, and collects their reports. A report must fail the run
 * even if the test passes, because the pool replaces a backend that has died.
 *
 * AddressSanitizer must precede libc in the lookup of symbols, or it would miss `memcpy` and Postgres' `siglongjmp`.
 * The library therefore names it as an auxiliary filter (see ld(1)), which the dynamic linker loads in front of that
 * library. LD_PRELOAD stays as it is in production.
 */
import { execFileSync } from 'node:child_process';
import { chmodSync, mkdirSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

export class Sanitizers {
  /** The compiler flags of the library. */
  readonly flags: readonly string[];
  readonly #reportDir: string;

  /** All users must be able to enter `directory`, because Postgres may run as another user. */
  constructor(directory: string) {
    this.#reportDir = join(directory, 'sanitizer-reports');
    mkdirSync(this.#reportDir);
    chmodSync(this.#reportDir, 0o1777);
    const options = join(directory, 'sanitizer-options.so');
    const source = join(import.meta.dirname, 'sanitizer-options.c');
    execFileSync('cc', ['-shared', '-fPIC', `-DREPORT_DIRECTORY="${this.#reportDir}"`, '-o', options, source]);
    // The dynamic linker silently ignores an auxiliary filter that it cannot read.
    chmodSync(options, 0o755);
    const filters = [options, sanitizerRuntime()].map((library) => `-Wl,--auxiliary=${library}`);
    this.flags = ['-O1', '-g', '-fsanitize=address,undefined', ...filters];
  }

  /** Returns a function that lists the distinct reports since this call, whichever test has caused them. */
  watch(): () => string[] {
    const earlier = new Set(readdirSync(this.#reportDir));
    return () => {
      const names = readdirSync(this.#reportDir).filter((name) => !earlier.has(name));
      return [...new Set(names.map((name) => readFileSync(join(this.#reportDir, name), 'utf8')))];
    };
  }
}

/** The path of AddressSanitizer's library. No such file exists if the compiler lacks it. */
export function sanitizerRuntime(): string {
  return execFileSync('cc', ['-print-file-name=libasan.so'], { encoding: 'utf8' }).trim();
}
