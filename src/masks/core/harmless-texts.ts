/**
 * Tells the texts in a definition that name a state or a kind from those that may name a person. A customer can type
 * any word, so a match between such a text and a masked value is a coincidence.
 */
import { SENSITIVE, SENSITIVE_VALUE, wordsOf } from './column-names.ts';

/** Words of which applications build their labels. None of them is a usual name of a person. */
const COMMON_WORDS = new Set(
  `aborted accepted account action active added admin administrator all android annual anonymous answered any api
  application approval approved archive archived assigned attachment authorized auto automatic available awaiting
  backlog banned basic billing blocked bounced business by cancel canceled cancelled captured card category changed
  charge checked checkout client closed comment company complete completed confirmation confirmed connected contact
  content create created credit critical current custom customer daily deactivated debit declined default delete deleted
  delivered delivery denied desktop development disabled discount dispatched disputed document done draft due editor
  email empty enabled ended enterprise error escalated event expired export external failed failure false feature
  finished flagged for fulfilled general global group guest hidden high hold hourly image import in inactive inbound
  incoming incomplete individual info initial internal invalid invited invoice issued item local locked login low
  manager manual medium member merged message missing mobile moderator monthly new no none normal not note notification
  of offline on online open opened optional order other outbound outgoing overdue owner paid partial partially password
  paused payment pending personal phone pickup planned premium primary private processed processing product production
  profile progress project public published purchase queued read ready received refund refunded registered regular
  rejected released removed reopened request requested required reserved resolved retry returned review reviewed revoked
  running scheduled secondary sent service settled shipped shipping skipped staff staging standard started status
  stopped submitted subscribed subscription succeeded success successful support suspended system test testing text
  timeout to transfer trial true unassigned unconfirmed undefined unknown unlisted unpaid unpublished unread
  unsubscribed untitled unverified update updated upload urgent user valid verification verified video viewer visible
  void waiting warning website weekly withdrawn yearly yes`.split(/\s+/),
);

/** Returns true for a text of common words, such as `pending` or `In Progress`. It identifies no person. */
export function isCommon(text: string): boolean {
  return text
    .toLowerCase()
    .split(/[ _-]/)
    .every((word) => COMMON_WORDS.has(word));
}

/** Returns true for a text in the form of a label: up to three words, without digits or a full name's capitals. */
export function isLabel(text: string): boolean {
  return isCommon(text) || /^(?:\p{L}\p{Ll}*(?:[ _-]\p{Ll}+){0,2}|\p{Lu}+(?:_\p{Lu}+){0,2})$/u.test(text);
}

/** Returns true if a column's name, or most of its values, are those of an attribute such as a diagnosis or a sex. */
export function areCategories(column: string, values: readonly string[]): boolean {
  const known = values.filter((value) => SENSITIVE_VALUE.test(wordsOf(value)));
  return SENSITIVE.test(wordsOf(column)) || known.length * 2 > values.length;
}

/** Returns true if a column's values are sentences. A label among them is something that a customer has typed. */
export function isProse(sample: readonly string[]): boolean {
  return sample.filter((value) => value.trim().split(/\s+/).length >= 3).length * 3 >= Math.max(sample.length, 1);
}

/** Returns true for a text with the traits of an e-mail address, a personal number or a full name. */
export function looksPersonal(text: string): boolean {
  return !isCommon(text) && /@|(?:\d\D?){6}|\p{Lu}\p{Ll}+ \p{Lu}/u.test(text);
}
