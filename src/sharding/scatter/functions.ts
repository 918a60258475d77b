/**
 * The list of built-in functions that a scatter read is allowed to call. A fixed list is needed because the router's
 * copy of the catalog cannot tell an aggregate from a plain function. The list omits `now()` and `age()`, because each
 * shard has its own transaction time.
 */
import type { FuncCall } from 'libpg-query';
import { names } from '../parse.ts';

export const AGGREGATES = ['count', 'sum', 'avg', 'min', 'max'] as const;
export type Aggregate = (typeof AGGREGATES)[number];

/** Functions whose results depend only on their arguments and on the session's settings. */
const PLAIN_FUNCTIONS: ReadonlySet<string> = new Set(
  `abs cbrt ceil ceiling degrees div exp floor gcd lcm ln log log10 min_scale mod pi pow power radians round scale sign
  sqrt trim_scale trunc width_bucket acos asin atan atan2 cos cot sin tan num_nonnulls num_nulls

  ascii bit_count bit_length btrim casefold char_length character_length chr concat concat_ws convert_from convert_to
  decode encode format get_bit get_byte initcap is_normalized left length like_escape lower lpad ltrim md5 normalize
  octet_length overlay position quote_ident quote_literal quote_nullable regexp_count regexp_instr regexp_like
  regexp_match regexp_matches regexp_replace regexp_split_to_array regexp_split_to_table regexp_substr repeat replace
  reverse right rpad rtrim sha224 sha256 sha384 sha512 similar_to_escape split_part starts_with string_to_array
  string_to_table strpos substr substring to_hex translate upper

  date date_bin date_part date_trunc extract isfinite justify_days justify_hours justify_interval make_date
  make_interval make_time make_timestamp make_timestamptz overlaps timezone to_char to_date to_number to_timestamp

  array_append array_cat array_dims array_length array_lower array_ndims array_position array_positions array_prepend
  array_remove array_replace array_to_string array_upper cardinality generate_series generate_subscripts unnest

  array_to_json row_to_json to_json to_jsonb json_array_elements json_array_elements_text json_array_length
  json_build_array json_build_object json_each json_each_text json_extract_path json_extract_path_text json_object_keys
  json_strip_nulls json_typeof jsonb_array_elements jsonb_array_elements_text jsonb_array_length jsonb_build_array
  jsonb_build_object jsonb_each jsonb_each_text jsonb_exists jsonb_exists_all jsonb_exists_any jsonb_extract_path
  jsonb_extract_path_text jsonb_insert jsonb_object_keys jsonb_path_exists jsonb_path_match jsonb_path_query
  jsonb_path_query_array jsonb_path_query_first jsonb_pretty jsonb_set jsonb_strip_nulls jsonb_typeof

  daterange int4range int8range numrange tsrange tstzrange isempty lower_inc lower_inf upper_inc upper_inf
  family host masklen network

  phraseto_tsquery plainto_tsquery setweight to_tsquery to_tsvector ts_headline ts_rank ts_rank_cd
  websearch_to_tsquery`.split(/\s+/),
);

export function aggregateOf(call: FuncCall): Aggregate | undefined {
  const name = names(call.funcname).at(-1);
  return AGGREGATES.find((aggregate) => aggregate === name);
}

export function isPlainFunction(call: FuncCall): boolean {
  const name = names(call.funcname).at(-1)!;
  if (name !== 'current_setting') return PLAIN_FUNCTIONS.has(name);
  // Allow `current_setting` only for custom settings with a dot in their name, which row security policies often read.
  // Built-in and `strata.*` settings may differ between shards.
  const [argument] = call.args ?? [];
  const setting = argument !== undefined && 'TypeCast' in argument ? argument.TypeCast.arg : argument;
  return setting !== undefined && 'A_Const' in setting && /^(?!strata\.).+\./i.test(setting.A_Const.sval?.sval ?? '');
}
