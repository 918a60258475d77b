/** Keeps the secrets and data that Strata writes out of the user's git repository. */
import { appendFileSync, existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

export const GIT_IGNORE_FILE_NAME = '.gitignore';
/** The .gitignore pattern that matches all files, including the .gitignore itself. */
export const EVERYTHING = '*';

/** Describes the files and subdirectories that Strata writes into a directory that the user has chosen. */
export interface OwnEntries {
  /** A file whose presence shows that Strata already uses the directory. */
  readonly marker: string;
  /** Patterns for the names of the files and subdirectories that Strata writes. They may contain the wildcard `*`. */
  readonly patterns: readonly string[];
}

/** Appends the rules that the directory's .gitignore lacks. */
export function addIgnoreRules(directory: string, rules: readonly string[]): void {
  const text = readRules(directory);
  const present = text.split(/\r?\n/);
  const missing = rules.filter((rule) => !present.includes(rule));
  if (missing.length === 0) return;
  const lineEnd = text === '' || text.endsWith('\n') ? '' : '\n';
  appendFileSync(join(directory, GIT_IGNORE_FILE_NAME), `${lineEnd}${missing.join('\n')}\n`, { mode: 0o644 });
}

/**
 * Writes a .gitignore that keeps Strata's files out of git. It normally covers the whole directory. If the user also
 * has files there, as with `--data-dir .`, it covers only Strata's files. Any error is returned instead of thrown,
 * because a full disk or a read-only file must not prevent a start.
 */
export function ignoreOwnEntries(directory: string, { marker, patterns }: OwnEntries): Error | undefined {
  try {
    const text = readRules(directory);
    if (text.split(/\r?\n/).includes(EVERYTHING)) return undefined;
    const names = readdirSync(directory).filter((name) => ![GIT_IGNORE_FILE_NAME, 'lost+found'].includes(name));
    const isOwn = text === '' && !names.includes('.git') && (names.length === 0 || names.includes(marker));
    const named = [...patterns, ...(text === '' ? [GIT_IGNORE_FILE_NAME] : [])].map((pattern) => `/${pattern}`);
    addIgnoreRules(directory, isOwn ? [EVERYTHING] : named);
    return undefined;
  } catch (error) {
    return error as Error;
  }
}

/** Returns a .gitignore rule that matches exactly the entry `name` in the directory of the .gitignore file. */
export function ruleForName(name: string): string {
  return `/${name.replaceAll(/[\\*?[ ]/g, String.raw`\$&`)}`;
}

function readRules(directory: string): string {
  const path = join(directory, GIT_IGNORE_FILE_NAME);
  return existsSync(path) ? readFileSync(path, 'utf8') : '';
}
