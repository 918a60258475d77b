/** Makes git ignore the files that `strata dev` writes, on every git branch. */
import { appendFileSync, existsSync, mkdirSync, readFileSync } from 'node:fs';
import { dirname, join, relative, sep } from 'node:path';
import type { Worktree } from './git.ts';
import { replaceFile, TEMPORARY_FILES } from './replace-file.ts';

/** `path` is below the root of the working tree. Returns the path of git's file. */
export function exclude(worktree: Worktree, path: string): string {
  const file = fileOf(worktree);
  mkdirSync(dirname(file), { recursive: true });
  for (const each of [TEMPORARY_FILES, patternOf(worktree, path)]) addLine(file, each);
  return file;
}

/** Undoes `exclude`. */
export function include(worktree: Worktree, path: string): void {
  const [file, pattern] = [fileOf(worktree), patternOf(worktree, path)];
  const lines = linesOf(file);
  if (lines.includes(pattern)) replaceFile(file, lines.filter((line) => line !== pattern).join('\n'), 0o644);
}

export function linesOf(path: string): string[] {
  return (existsSync(path) ? readFileSync(path, 'utf8') : '').split(/\r?\n/);
}

/** Appends the line, unless the file has it. */
export function addLine(path: string, line: string): void {
  const lines = linesOf(path);
  if (!lines.includes(line)) appendFileSync(path, `${lines.at(-1) === '' ? '' : '\n'}${line}\n`);
}

function fileOf({ commonDirectory }: Worktree): string {
  return join(commonDirectory, 'info', 'exclude');
}

function patternOf({ root }: Worktree, path: string): string {
  return `/${relative(root, path)
    .replaceAll(sep, '/')
    .replace(/[\\*?[ ]/g, '\\$&')}`;
}
