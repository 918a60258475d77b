/** Masks a text by what it looks like. Each kind of text gets the result of the rule for that kind, one to one. */
import { isIP } from 'node:net';
import { DEFAULT_SHIFT_DAYS } from '../../api/masks/rules.ts';
import { maskNumber, maskText } from './formats.ts';
import { isIsoDate, isoDateShift } from './iso-dates.ts';
import { keyFor } from './keyed-hash.ts';
import { permuteBelow } from './permutation.ts';
import { lengthNeeded } from './plausible.ts';
import { textMask, UUID, type ValueMask, type ValueShape } from './scalar-mask.ts';

type Look = 'boolean' | 'number' | 'date' | 'time' | 'uuid' | 'ip' | 'email' | 'url' | 'uri' | 'plain';

/** Leaves out `f`, `no` and `on`, which can also be a gender, a country or a province. */
const BOOLEAN = /^(?:true|false|True|False|TRUE|FALSE|null)$/;
/** The groups are the sign with any leading zeros, and the rest. */
const NUMBER = /^([+-]?0*)((?:0|[1-9]\d*)(?:\.\d+(?:[eE][+-]?\d{1,2})?)?)$/;
const NUMBER_LENGTH_MAX = 1000;
const TIME = /^(?:[01]\d|2[0-3]):[0-5]\d(?::[0-5]\d)?$/;
const EMAIL = /^[^\s@:/<>,;"]+@[\p{L}\d][\p{L}\d.-]*$/u;
const URL = /^https?:\/\/\S+$/i;
const SCHEME = /^(?:(?:s?ftps?|wss?|s3|gs|ssh|git|file|ldaps?|postgres(?:ql)?|redis):\/\/|mailto:|tel:)/;
const STEPS_MAX = 16;
const MINUTES_OF_DAY = 24 * 60;
/** Matches an e-mail address, several words, a URL, or a number that is as long as a phone number. */
const PERSONAL_KEY = /[^@]@|\S\s+\S|:\/\/|^\+?(?:[().-]*\d){7,}$/;

/** If `shape.lengthMax` leaves no room for an invented address or URL, the value keeps its format, as under `hash`. */
export function scrambleText(shape: ValueShape, secret: string): ValueMask {
  const key = keyFor(secret, 'hash');
  const room = shape.lengthMax ?? Infinity;
  const hash = textMask('hash', shape, secret);
  const plain = (text: string): string => {
    // Mask again while the result looks like something else, because another text could have that result.
    let masked = maskText(key, text, room);
    for (let step = 0; step < STEPS_MAX && lookOf(masked) !== 'plain'; step++) masked = maskText(key, masked, room);
    return masked;
  };
  const invented = (kind: 'email' | 'url'): ValueMask =>
    room < lengthNeeded(kind, true) ? (kind === 'url' ? afterScheme : hash) : textMask(kind, shape, secret);
  const afterScheme = (text: string): string => {
    const end = text.indexOf(':');
    return text.slice(0, end) + maskText(key, text.slice(end), room - end);
  };
  const ip = textMask('ip', shape, secret);
  const masks: Record<Look, ValueMask> = {
    boolean: (text) => text,
    number: (text) => {
      const [, start, rest] = NUMBER.exec(text)!;
      return start === '-' ? maskNumber(key, text) : start! + maskNumber(key, rest!);
    },
    date: isoDateShift(secret, DEFAULT_SHIFT_DAYS, false),
    time: (text) => {
      const minutes = permuteBelow(key, 0, Number(text.slice(0, 2)) * 60 + Number(text.slice(3, 5)), MINUTES_OF_DAY);
      return new Date(minutes * 60_000).toISOString().slice(11, 16) + text.slice(5);
    },
    uuid: hash,
    ip: (text) => (ip(text).length <= room ? ip(text) : hash(text)),
    email: invented('email'),
    url: invented('url'),
    uri: afterScheme,
    plain,
  };
  return (text) => masks[lookOf(text)](text);
}

/** Returns true for an object's key that is data, and not the name of a field. */
export function isPersonalKey(name: string): boolean {
  return PERSONAL_KEY.test(name) || isAddress(name);
}

function lookOf(text: string): Look {
  if (BOOLEAN.test(text)) return 'boolean';
  if (text.length <= NUMBER_LENGTH_MAX && NUMBER.test(text)) return 'number';
  if (isIsoDate(text)) return 'date';
  if (TIME.test(text)) return 'time';
  if (UUID.test(text)) return 'uuid';
  if (isAddress(text)) return 'ip';
  if (EMAIL.test(text)) return 'email';
  if (URL.test(text)) return 'url';
  return SCHEME.test(text) ? 'uri' : 'plain';
}

function isAddress(text: string): boolean {
  const address = /^([\da-f.:]{2,45})(?:\/\d{1,3})?$/i.exec(text)?.[1];
  return address !== undefined && isIP(address) !== 0;
}
