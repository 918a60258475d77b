/** Commander parsers for numeric options, with consistent error messages. */
import { InvalidArgumentError } from 'commander';

/** Returns a parser for decimal integers in a range. It rejects forms such as `1e3`, `0x10` and the empty string. */
export function wholeNumber(minimum: number, maximum = Number.MAX_SAFE_INTEGER): (text: string) => number {
  return (text) => {
    const value = Number(text);
    if (/^-?\d+$/.test(text) && value >= minimum && value <= maximum) return value;
    const range = maximum === Number.MAX_SAFE_INTEGER ? `${minimum} or above` : `from ${minimum} to ${maximum}`;
    throw new InvalidArgumentError(`It must be a whole number, ${range}.`);
  };
}

/** Checks only the syntax. The platform decides which major versions exist, because it may be newer than the CLI. */
export function majorVersion(text: string): number {
  if (/^[1-9]\d?$/.test(text)) return Number(text);
  throw new InvalidArgumentError('It must be the number of a major version, such as 18.');
}
