/**
 * The properties of a SQL text that a cheap scan can find. The pool uses them to decide where and when to send the
 * statement.
 */
import { LRUCache } from 'lru-cache';

export interface StatementTraits {
  /** True if the text can end an open transaction block. */
  readonly endsTransaction: boolean;
  /**
   * True if the SQL text obviously writes, so that the pool can send it straight to the primary. Other statements are
   * tried on the read replica first, which refuses those that need the primary.
   */
  readonly writes: boolean;
  /** True if the text contains a DEALLOCATE, so later messages may not find their statement. */
  readonly deallocates: boolean;
  /** True if the text may be one of the pool's own commands (pool-commands.ts). */
  readonly concernsPool: boolean;
}

/** Only this many bytes at the start of a text are scanned. */
const SCANNED_BYTES = 16 * 1024;
const KNOWN_TEXTS_MAX = 5_000;
const KNOWN_TEXT_BYTES_MAX = 4_096;

/**
 * Matches SQL strings, dollar quotes and comments. The group `open` matches an unterminated block comment or dollar
 * quote, up to the end of the text. Without that group, scanning such a text would take quadratic time.
 */
const QUOTED = /'(?:[^']|'')*'|\/\*[\s\S]*?\*\/|--[^\n\r]*|\$(\w*)\$[\s\S]*?\$\1\$|(?<open>(?:\/\*|\$\w*\$)[\s\S]*)/g;
const ENDS_TRANSACTION = /^(?:commit|end|rollback|abort|prepare\s+transaction)\b/i;
const CONCERNS_POOL = /^\s*(?:show\s+strata\.|select\s+pg_cancel_backend\b)/i;
const DEALLOCATE = /^deallocate\b/i;
const READ = /^\(*\s*(?:select|values|table|show)\b/i;
const DATA_CHANGE = /insert|update|delete|merge|truncate/;
const WRITING_UTILITY = /create|alter|drop|grant|revoke|comment|refresh|reindex|vacuum|analyze|cluster|repack/;
const WRITING_CTE = /^with\b.*\b(?:insert\s+into|delete\s+from|merge\s+into|update)\b/;
const COPY_FROM = /^copy\b.*\bfrom\b/;
const WRITING_TRANSACTION = /^(?:begin|start|set\s+transaction)\b.*\b(?:read\s+write|serializable)\b/;
const WRITE = new RegExp(
  `^(?:${DATA_CHANGE.source}|${WRITING_UTILITY.source}|listen|notify)\\b|` +
    `${WRITING_CTE.source}|${COPY_FROM.source}|${WRITING_TRANSACTION.source}`,
  'is',
);
const LOCKING = /\bfor\s+(?:no\s+key\s+)?(?:update|share|key)\b|\binto\b/i;

const ZERO = 0x30;
const NINE = 0x39;
/** For each byte value, whether it can be part of a name or number. */
const IN_WORD = Array.from({ length: 256 }, (_, code) => /\w/.test(String.fromCharCode(code)));

interface Known {
  readonly shape: Buffer;
  readonly traits: StatementTraits;
}

/** Cached results of scanning SQL texts, by the hash of the text with its numeric literals normalized. */
const known = new LRUCache<number, Known>({ max: KNOWN_TEXTS_MAX });
/**
 * The SQL text being scanned, with each numeric literal replaced by 0. Literals do not affect the scan's result, but
 * digits in names, such as md5, are kept.
 */
const shape = Buffer.alloc(KNOWN_TEXT_BYTES_MAX);

/**
 * Scans the SQL text between `from` and `to` for the properties that the pool needs. Most texts repeat, so a cached one
 * is recognized without creating a string.
 */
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
    hash = Math.imul(hash ^ code, 0x01000193); // FNV-1a hash
  }
  const found = known.get(hash);
  if (found !== undefined && isShape(found.shape, length)) return found.traits;
  const traits = scan(bytes, from, to);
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
