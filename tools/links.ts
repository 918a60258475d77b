/**
 * Checks the links between the project's Markdown pages. Each must lead to an existing file, and to an existing heading
 * if it has an anchor.
 */
import { existsSync, globSync, readFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';

const LINK = /\]\((?![a-z]+:)([^)#\s]*)(?:#([^)\s]*))?\)/g;

/** Returns one message per broken link, with its file and line. */
export function brokenLinks(root: string): string[] {
  const pages = globSync(['*.md', 'docs/**/*.md'], { cwd: root }).map((page) => join(root, page));
  return pages.flatMap((page) =>
    proseLines(page).flatMap((line, index) =>
      [...line.matchAll(LINK)]
        .filter(([, path = '', anchor]) => !leadsSomewhere(path === '' ? page : resolve(dirname(page), path), anchor))
        .map(([link]) => `${relative(root, page)}:${index + 1}: a link that leads nowhere: ${link.slice(2, -1)}`),
    ),
  );
}

function leadsSomewhere(target: string, anchor: string | undefined): boolean {
  if (!existsSync(target)) return false;
  return anchor === undefined || proseLines(target).some((line) => headingAnchor(line) === anchor);
}

/** Returns a heading's anchor as GitHub computes it, but without the suffix that distinguishes equal headings. */
function headingAnchor(line: string): string | undefined {
  const heading = /^#+ (.*)/.exec(line)?.[1];
  return heading
    ?.toLowerCase()
    .replaceAll(/[^\p{L}\p{M}\p{N}_ -]/gu, '')
    .replaceAll(' ', '-');
}

/** Returns the page's lines, with the lines of code blocks blanked. */
function proseLines(page: string): string[] {
  let inCode = false;
  return readFileSync(page, 'utf8')
    .split('\n')
    .map((line) => {
      const fence = line.trimStart().startsWith('```');
      if (fence) inCode = !inCode;
      return fence || inCode ? '' : line;
    });
}
