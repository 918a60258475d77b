/** Decodes text that is stored in the encoding of a database. */

/** The WHATWG labels of Postgres' server encodings, by their numbers (pg_enc in pg_wchar.h). */
const LABELS: Readonly<Record<number, string>> = {
  ...{ 1: 'euc-jp', 2: 'gbk', 3: 'euc-kr', 5: 'euc-jp', 8: 'latin1', 9: 'latin2', 10: 'latin3', 11: 'latin4' },
  ...{ 12: 'latin5', 13: 'latin6', 14: 'iso-8859-13', 15: 'iso-8859-14', 16: 'iso-8859-15', 17: 'iso-8859-16' },
  ...{ 18: 'cp1256', 19: 'cp1258', 20: 'cp866', 21: 'windows-874', 22: 'koi8-r', 23: 'cp1251', 24: 'cp1252' },
  ...{ 25: 'iso-8859-5', 26: 'iso-8859-6', 27: 'iso-8859-7', 28: 'iso-8859-8', 29: 'cp1250', 30: 'cp1253' },
  ...{ 31: 'cp1254', 32: 'cp1255', 33: 'cp1257', 34: 'koi8-u' },
};

/** The encodings for which Node has no decoder. */
export const ESCAPED_ENCODINGS: Readonly<Record<number, string>> = { 4: 'EUC_TW', 7: 'MULE_INTERNAL' };

/** Assumes UTF-8 for SQL_ASCII. For `ESCAPED_ENCODINGS`, it writes each byte outside ASCII like `\xc4`. */
export function textDecoderOf(encoding = 0): (bytes: Buffer) => string {
  if (encoding in ESCAPED_ENCODINGS) {
    return (bytes) => bytes.toString('latin1').replaceAll(/\P{ASCII}/gu, (c) => `\\x${c.charCodeAt(0).toString(16)}`);
  }
  const label = LABELS[encoding];
  if (label === undefined) return (bytes) => bytes.toString();
  const decoder = new TextDecoder(label);
  return (bytes) => decoder.decode(bytes);
}
