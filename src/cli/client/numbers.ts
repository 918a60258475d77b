/** Commander parsers for options, most of them numeric, with consistent error messages. */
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

export function oneOf(values: readonly number[]): (text: string) => number {
  return (text) => {
    const value = values.find((each) => String(each) === text);
    if (value !== undefined) return value;
    throw new InvalidArgumentError(`It must be one of ${values.join(', ')}.`);
  };
}

export function notEmpty(text: string): string {
  if (text !== '') return text;
  throw new InvalidArgumentError('It must not be empty.');
}

const UNITS_MS = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const;

/** Parses the value of an option such as `--expires-in`. */
export function timeMs(text: string): number {
  const valueMs = durationMs(text);
  if (valueMs !== undefined && !text.endsWith('s')) return valueMs;
  throw new InvalidArgumentError('It must be in minutes (90m), hours (36h) or days (7d).');
}

/** Returns a parser like `timeMs` that also accepts seconds. `maximum` is a duration such as `5m`. */
export function interval(maximum: string): (text: string) => number {
  return (text) => {
    const valueMs = durationMs(text);
    if (valueMs !== undefined && valueMs <= timeMs(maximum)) return valueMs;
    throw new InvalidArgumentError(`It must be a time from 1s to ${maximum}, such as 30s or 2m.`);
  };
}

/** Rounds to whole seconds, which the API requires. */
function durationMs(text: string): number | undefined {
  const match = /^(\d{1,6}(?:\.\d+)?)([smhd])$/.exec(text);
  if (match === null) return undefined;
  const valueMs = Number(match[1]) * UNITS_MS[match[2] as keyof typeof UNITS_MS];
  return valueMs < UNITS_MS.s ? undefined : Math.round(valueMs / UNITS_MS.s) * UNITS_MS.s;
}

const UNITS_BYTES = { KB: 1024, MB: 1024 ** 2, GB: 1024 ** 3, TB: 1024 ** 4 } as const;

export function sizeInBytes(text: string): number {
  const match = /^(\d+(?:\.\d+)?) ?([KMGT]B)$/i.exec(text);
  if (match === null) {
    throw new InvalidArgumentError('It must be a number with a unit (kB, MB, GB or TB), for example 500MB or 1.5GB.');
  }
  const bytes = Math.floor(Number(match[1]) * UNITS_BYTES[match[2]!.toUpperCase() as keyof typeof UNITS_BYTES]);
  if (!Number.isSafeInteger(bytes)) throw new InvalidArgumentError('The size is too large.');
  return bytes;
}
