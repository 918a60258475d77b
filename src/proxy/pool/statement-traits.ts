/** What a statement's text says about where and when to send it. It is a cheap scan. */

export interface StatementTraits {
  /** Can end a transaction block that is there already. */
  readonly endsTransaction: boolean;
  /** Obviously needs the primary, so the attempt on a replica can be saved. Postgres decides for all other statements. */
  readonly writes: boolean;
  /** Contains a DEALLOCATE, so later messages may not find their statement. */
  readonly deallocates: boolean;
  /** May say something about things of the pool's own (own-commands.ts). */
  readonly concernsPool: boolean;
}

/** Of a longer text only the beginning is looked at. */
const SCANNED_BYTES = 16 * 1024;
const KNOWN_TEXTS_MAX = 5_000;
const KNOWN_TEXT_BYTES_MAX = 4_096;

/** An unterminated quote matches to the end, as the group `open`. Failing instead would take quadratic time. */
const QUOTED = /'(?:[^']|'')*'|\/\*[\s\S]*?\*\/|--[^\n\r]*|\$(\w*)\$[\s\S]*?\$\1\$|(?<open>(?:\/\*|\$\w*\$)[\s\S]*)/g;
const ENDS_TRANSACTION = /^(?:commit|end|rollback|abort|prepare\s+transaction)\b/i;
const CONCERNS_POOL = /^\s*(?:show\s+strata\.|select\s+pg_cancel_backend\b)/i;
const DEALLOCATE = /^deallocate\b/i;
const READ = /^\(*\s*(?:select|values|table|show)\b/i;
const WRITE =
  /^(?:insert|update|delete|merge|truncate|create|alter|drop|grant|revoke|comment|refresh|reindex|vacuum|analyze|cluster|repack|listen|notify)\b|^with\b.*\b(?:insert\s+into|delete\s+from|merge\s+into|update)\b|^copy\b.*\bfrom\b|^(?:begin|start|set\s+transaction)\b.*\b(?:read\s+write|serializable)\b/is;
const LOCKING = /\bfor\s+(?:no\s+key\s+)?(?:update|share|key)\b|\binto\b/i;

const ZERO = 0x30;
const NINE = 0x39;
/** By character: whether it can be part of a name or number. */
const IN_WORD = Array.from({ length: 256 }, (_, code) => /\w/.test(String.fromCharCode(code)));

interface Known {
  readonly shape: Buffer;
  readonly traits: StatementTraits;
}

/** By the shape's hash. */
const known = new Map<number, Known>();
/** Of the text that is looked at: numbers are 0 there. Whatever they are, they say nothing here; not so those in names, such as md5. */
const shape = Buffer.alloc(KNOWN_TEXT_BYTES_MAX);

/** `from` and `to`: where the text lies. Most texts come again and again, so no string is made of those that are known. */
export function traitsOf(bytes: Buffer, from = 0, to = bytes.length): StatementTraits {
  if (to - from > KNOWN_TEXT_BYTES_MAX) return scan(bytes, from, to);
  let length = 0;
  let hash = 0;
  let isInWord = false;
  for (let at = from; at < to; at++) {
    let code = bytes[at]!;
    if (!isInWord && code >= ZERO && code <= NINE) {
      let end = at + 1;
      while (end < to && bytes[end]! >= ZERO && bytes[end]! <= NINE) end++;
      if (end === to || !IN_WORD[bytes[end]!]) {
        code = ZERO;
        at = end - 1;
      }
    }
    isInWord = IN_WORD[code]!;
    shape[length++] = code;
    hash = Math.imul(hash ^ code, 0x01000193); // FNV
  }
  const found = known.get(hash);
  if (found !== undefined && isShape(found.shape, length)) return found.traits;
  const traits = scan(bytes, from, to);
  if (known.size >= KNOWN_TEXTS_MAX) known.clear();
  known.set(hash, { shape: Buffer.from(shape.subarray(0, length)), traits });
  return traits;
}

function isShape(other: Buffer, length: number): boolean {
  if (other.length !== length) return false;
  for (let at = 0; at < length; at++) if (other[at] !== shape[at]) return false;
  return true;
}

function unquote(quoted: string, _tag: string | undefined, open: string | undefined): string {
  return open ?? (/^['$]/.test(quoted) ? "''" : ' ');
}

function scan(bytes: Buffer, from: number, to: number): StatementTraits {
  const isWhole = to - from <= SCANNED_BYTES;
  const text = bytes.toString('utf8', from, isWhole ? to : from + SCANNED_BYTES);
  const bare = /['$]|--|\/\*/.test(text) ? text.replace(QUOTED, unquote) : text;
  const statements = bare
    .split(';')
    .map((part) => part.trim())
    .filter((part) => part !== '');
  const isLocking = (statement: string): boolean => READ.test(statement) && LOCKING.test(statement);
  return {
    endsTransaction: statements.some((statement) => ENDS_TRANSACTION.test(statement)),
    writes: statements.some((statement) => WRITE.test(statement) || isLocking(statement)),
    deallocates: statements.some((statement) => DEALLOCATE.test(statement)),
    concernsPool: isWhole && CONCERNS_POOL.test(text),
  };
}
