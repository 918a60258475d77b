/** Drafts the rules of keys. A name such as `caller_id` is not enough: the values must fit a key too. */
import * as names from '../core/column-names.ts';
import { isLongNumber } from './sampled-values.ts';
import { type Guess, HASH, KEEP, KEPT, NULL, type Subject } from './subject.ts';
import { isSoftwareName } from './vocabulary.ts';

const OWN_KEY = /^(id|uuid|guid|pk)$/;
/** The tables whose key is commonly sent to a person, in a link or a cookie. */
const GRANTS = names.ending(`session invitation invite link reset verification confirmation activation recovery login
  challenge share grant key code`);
const LIFETIME = names.having('expire expired expiry expiration valid_until revoked consumed redeemed used ttl');
/** Generated IDs with a timestamp in them are longer than telephone, identity and most card numbers. */
const GENERATED_DIGITS_MIN = 17;

/** A foreign key takes the rule of its target later. It can be an attribute itself, as `religion_id` is. */
export function guessForeignKey(subject: Subject): Guess {
  if (!names.SENSITIVE.test(subject.words)) return KEPT;
  return subject.column.isNotNull
    ? {
        rules: [KEEP],
        reason: 'kept, because it is a required key, but the name suggests a sensitive attribute',
        risk: 'exposure',
      }
    : { rules: [NULL], reason: 'a sensitive attribute' };
}

export function guessNumericKey(subject: Subject): Guess {
  const { words, values, column } = subject;
  if (names.SENSITIVE.test(words) && !column.isUnique) return guessForeignKey(subject);
  if (!values.some(isLongNumber) || column.defaults.some((each) => each.startsWith('nextval('))) return KEPT;
  const isOwn = OWN_KEY.test(words);
  if (isOwn && values.some((value) => !isLongNumber(value) || value.length >= GENERATED_DIGITS_MIN)) return KEPT;
  const reason = 'masked, because the values are as long as telephone or account numbers, and fit no known key';
  return { rules: [HASH], reason, risk: 'application', mayBeKey: !isOwn };
}

export function guessUuid(subject: Subject): Guess {
  if (isUuidKey(subject)) return KEPT;
  if (isSecretUuid(subject)) return { rules: [HASH] };
  const { words, values, cells } = subject;
  const isReference = /(^|_)ids?$/.test(words) || (values.length < cells.length && !subject.column.isArray);
  const reason = 'masked, because it fits no known key, and may be a token';
  return { rules: [HASH], reason, risk: isReference ? 'application' : undefined, mayBeKey: true };
}

/** Returns true if a UUID identifies a row. Any other UUID of a person may be a token that grants access. */
export function isUuidKey(subject: Subject): boolean {
  const { words, role, vocabulary, isLinked } = subject;
  if (isSecretUuid(subject)) return false;
  if (!isLinked || OWN_KEY.test(words) || vocabulary.namesTable(words) || names.refersToPerson(words)) return true;
  const stem = /^(.*)_(id|uuid)s?$/.exec(words)?.[1];
  return stem !== undefined && (/^(parent|root)$/.test(stem) || role.columnWords.includes(`${stem}_type`));
}

export function isSecretUuid(subject: Subject): boolean {
  const { words, role } = subject;
  if (!/^(id|uuid|guid|pk|key|value)$/.test(words)) return names.SECRET.test(words.replace(/(uuid|guid)$/, 'id'));
  return names.SECRET.test(`${role.words.replace(/s$/, '')}_id`) || mayGrantAccess(subject);
}

/** A row's own UUID can be a token. Foreign keys follow its mask, and without a reference the mask breaks nothing. */
function mayGrantAccess({ words, role, vocabulary, isLinked, isReferenced }: Subject): boolean {
  if (GRANTS.test(role.words)) return true;
  if (!isLinked || isReferenced) return false;
  if (role.columnWords.some((each) => LIFETIME.test(each) && !names.SECRET.test(each))) return true;
  if (vocabulary.hasPolymorphicUuids) return false;
  const isSecondKey = words !== 'id' && role.columnWords.includes('id');
  return (isSecondKey && role.isOfPeople) || !isSoftwareName(role.words.split('_').at(-1)!);
}
