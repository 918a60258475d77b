/** Matches the end of a value that long-values.ts has abbreviated. The console cannot load that module. */
export const ABBREVIATION_MARK = /… \(\d+ bytes, hash [\da-f]{32}\)$/;
