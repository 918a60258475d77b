/** What a statement's text says about where it can run, and whether it can be sent again. It is a cheap scan. */

export interface StatementTraits {
  /** Can end a transaction block that is there already. */
  readonly endsTransaction: boolean;
  /** Obviously needs the primary, so the attempt on a replica can be saved. Postgres decides for all other statements. */
  readonly writes: boolean;
  /** Can be sent again when nobody knows whether it was executed. */
  readonly isRead: boolean;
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
/** A name before a parenthesis, and what says that it is none of a function. */
const CALL = /(?:\b(into|as|with|recursive|table|join|on)\s+)?(?<![\w$."])([\w$."]+)\s*\(/gi;
const LOCAL_SET_CONFIG = /\bset_config\s*\([^()]*,\s*true\s*\)/gi;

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
    isRead:
      isWhole &&
      statements.length > 0 &&
      statements.every((statement) => READ.test(statement) && !isLocking(statement) && callsOnlyHarmless(statement)),
    deallocates: statements.some((statement) => DEALLOCATE.test(statement)),
    concernsPool: isWhole && CONCERNS_POOL.test(text),
  };
}

function callsOnlyHarmless(statement: string): boolean {
  const calling = statement.includes('set_config') ? statement.replace(LOCAL_SET_CONFIG, '') : statement;
  for (const [, before, name = ''] of calling.matchAll(CALL)) {
    if (before !== undefined && before.toLowerCase() !== 'on') continue;
    if (!HARMLESS.has(name.toLowerCase().replace(/^pg_catalog\./, ''))) return false;
  }
  return true;
}

/** Functions of Postgres that are safe to call again after a lost connection, and words that may stand before a parenthesis. */
const HARMLESS = new Set(
  `select values in any all some exists and or not where from then else when case by having union except intersect set returning distinct filter over within group
  materialized using conflict row rows array between like ilike is interval numeric decimal varchar char bit timestamp timestamptz time timetz lateral only rollup cube sets
  limit offset partition order key do nothing default check constraint unique references index include begin end copy explain analyze vacuum
  count sum avg min max coalesce nullif greatest least now clock_timestamp statement_timestamp transaction_timestamp timeofday age date_trunc date_part date_bin extract
  make_date make_interval make_timestamp make_timestamptz to_char to_date to_number to_timestamp lower upper length char_length octet_length trim btrim ltrim rtrim
  substring substr position strpos replace translate left right lpad rpad repeat reverse split_part concat concat_ws format initcap md5 sha256 encode decode
  string_agg array_agg json_agg jsonb_agg json_object_agg jsonb_object_agg json_build_object jsonb_build_object json_build_array jsonb_build_array to_json to_jsonb
  row_to_json json_strip_nulls jsonb_strip_nulls jsonb_set jsonb_insert json_array_elements jsonb_array_elements json_array_elements_text jsonb_array_elements_text
  json_each jsonb_each json_each_text jsonb_each_text jsonb_path_query jsonb_path_exists json_to_recordset jsonb_to_recordset json_to_record jsonb_to_record
  json_typeof jsonb_typeof json_array_length jsonb_array_length jsonb_pretty json_extract_path json_extract_path_text jsonb_extract_path jsonb_extract_path_text
  jsonb_object_keys json_object_keys unnest array_length array_position array_remove array_append array_prepend array_cat array_to_string string_to_array cardinality
  generate_series abs ceil ceiling floor round trunc mod power sqrt sign random gen_random_uuid uuidv7 uuid_generate_v4 bool_and bool_or every
  row_number rank dense_rank percent_rank cume_dist ntile lag lead first_value last_value nth_value percentile_cont percentile_disc mode stddev variance corr
  regexp_replace regexp_match regexp_matches regexp_split_to_table regexp_split_to_array cast overlay grouping
  nextval currval lastval setval pg_advisory_xact_lock pg_try_advisory_xact_lock pg_advisory_xact_lock_shared pg_try_advisory_xact_lock_shared pg_sleep pg_notify
  to_tsvector to_tsquery plainto_tsquery websearch_to_tsquery phraseto_tsquery ts_rank ts_rank_cd ts_headline setweight similarity unaccent
  current_setting version current_database current_schema current_schemas pg_backend_pid pg_typeof format_type pg_get_expr pg_get_constraintdef pg_get_indexdef
  pg_get_serial_sequence pg_table_is_visible pg_get_userbyid obj_description col_description pg_size_pretty pg_total_relation_size pg_relation_size pg_database_size
  has_table_privilege has_schema_privilege to_regclass quote_ident quote_literal txid_current pg_current_xact_id pg_is_in_recovery`.split(
    /\s+/,
  ),
);
