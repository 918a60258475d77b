/** Splits text into lines and measures their width in terminal columns, as psql does. */

export interface Line {
  readonly text: string;
  readonly width: number;
}

const ASCII = /^[\x20-\x7e]*$/;
const ZERO_WIDTH = /^[\p{Mn}\p{Me}\p{Cf}]$/u;
/** Double-width characters: CJK, full-width forms and emoji, except the regional indicators that form flags. */
const DOUBLE_WIDTH = new RegExp(
  String.raw`^(?![\u{1f1e6}-\u{1f1ff}\u303f])[\u1100-\u115f\u2329\u232a\u2e80-\ua4cf\ua960-\ua97f\uac00-\ud7a3` +
    String.raw`\uf900-\ufaff\ufe10-\ufe19\ufe30-\ufe6f\uff01-\uff60\uffe0-\uffe6\u{16fe0}-\u{18dff}` +
    String.raw`\u{1aff0}-\u{1b2ff}\u{1f200}-\u{1f2ff}\u{20000}-\u{3fffd}\p{Emoji_Presentation}]`,
  'u',
);
// eslint-disable-next-line no-control-regex
const CONTROL = /[\x00-\x1f\x7f-\x9f]/;
const TAB_WIDTH = 8;

export function textWidth(text: string): number {
  if (ASCII.test(text)) return text.length;
  let width = 0;
  for (const char of text) width += ZERO_WIDTH.test(char) ? 0 : DOUBLE_WIDTH.test(char) ? 2 : 1;
  return width;
}

/** Splits text into lines, expands tabs to spaces, and escapes control characters. */
export function splitLines(text: string): readonly Line[] {
  if (!CONTROL.test(text)) return [{ text, width: textWidth(text) }];
  return text.split('\n').map((line) => {
    let shown = '';
    let width = 0;
    for (const char of line) {
      const part = visible(char, width);
      shown += part;
      width += textWidth(part);
    }
    return { text: shown, width };
  });
}

function visible(char: string, column: number): string {
  if (char === '\t') return ' '.repeat(TAB_WIDTH - (column % TAB_WIDTH));
  if (char === '\r') return '\\r';
  if (!CONTROL.test(char)) return char;
  const code = char.codePointAt(0)!;
  const [letter, digits] = code < 0x80 ? ['x', 2] : ['u', 4];
  return `\\${letter}${code.toString(16).toUpperCase().padStart(digits, '0')}`;
}
