/**
 * Finds the parts of documents that `scramble` would copy, although they may be data. A key is the name of a field if
 * its words are known, or if nearly all objects at its position have it. A flag needs a known name.
 */
import * as names from '../core/column-names.ts';
import { isPersonalKey } from '../values/scramble.ts';
import type { Subject } from './subject.ts';
import { isSoftwareName, isSwitchName } from './vocabulary.ts';

export interface Leaf {
  readonly path: readonly string[];
  readonly value: unknown;
}

/** With fewer objects, it says nothing that all of them have a key. */
export const OBJECTS_MIN = 5;
const FIELD_SHARE_MIN = 0.9;
const INDEX = /^(\d{0,7}|[\da-f-]{36})$/;
/** Matches the values that a mask keeps, or that their length reveals. */
const FLAG = /^(true|false|yes|no|on|off|[01])$/i;

export function leavesOf(value: unknown, path: readonly string[]): Leaf[] {
  if (typeof value !== 'object' || value === null || path.length > 20) return [{ path, value }];
  const children = Object.entries(value).flatMap(([key, child]) => leavesOf(child, [...path, key]));
  return children.length === 0 && path.length > 0 ? [{ path, value: null }] : children;
}

/** Returns the leaves that must not be copied, and whether others need a review. */
export function doubtfulParts(subject: Subject, documents: readonly (readonly Leaf[])[]) {
  const { role, vocabulary, isLinked } = subject;
  const isKnown = (key: string): boolean =>
    role.isSensitive ? isSoftwareName(names.wordsOf(key)) : isLinked ? vocabulary.knowsAll(key) : vocabulary.knows(key);
  const counts = countsOf(documents);
  const verdicts = new Map<string, Verdict>();
  const ofKey = (path: readonly string[]): Verdict => {
    const key = path.at(-1)!;
    if (isData(key) || isKnown(key)) return undefined;
    const [own, all] = [counts.get(positionOf(path))!, counts.get(positionOf(path.slice(0, -1)))!];
    if (own < all * FIELD_SHARE_MIN) return 'remove';
    if (all >= OBJECTS_MIN) return undefined;
    return role.isSensitive || names.SENSITIVE_VALUE.test(names.wordsOf(key))
      ? 'remove'
      : isLinked
        ? 'review'
        : undefined;
  };
  const ofFlag = ({ path, value }: Leaf): Verdict => {
    const key = path.findLast((each) => !INDEX.test(each));
    if (key === undefined || isData(key) || !FLAG.test(String(value))) return undefined;
    const words = names.wordsOf(key);
    if (names.SENSITIVE_VALUE.test(words)) return 'remove';
    if (!isLinked || (isSwitchName(words) && !(role.isSensitive && /result|value/.test(words)))) return undefined;
    return 'remove';
  };
  const judged = documents.flat().map((leaf) => {
    const ofKeys = leaf.path.map((_, at) => {
      const path = leaf.path.slice(0, at + 1);
      const position = positionOf(path);
      if (!verdicts.has(position)) verdicts.set(position, ofKey(path));
      return verdicts.get(position);
    });
    return { leaf, all: [...ofKeys, ofFlag(leaf)] };
  });
  return {
    removed: judged.filter(({ all }) => all.includes('remove')).map(({ leaf }) => leaf),
    hasUnknown: judged.some(({ all }) => all.includes('review')),
  };
}

type Verdict = 'remove' | 'review' | undefined;

/** Returns true for an index or an ID, and for a key that `scramble` masks. */
function isData(key: string): boolean {
  return INDEX.test(key) || isPersonalKey(key);
}

function positionOf(path: readonly string[]): string {
  return JSON.stringify(path.map((key) => (isData(key) ? null : key)));
}

/** Returns the number of nodes at each position. */
function countsOf(documents: readonly (readonly Leaf[])[]): Map<string, number> {
  const counts = new Map([[positionOf([]), documents.length]]);
  for (const leaves of documents) {
    const paths = leaves.flatMap(({ path }) => path.map((_, at) => path.slice(0, at + 1)));
    for (const path of new Map(paths.map((each) => [JSON.stringify(each), each])).values()) {
      const position = positionOf(path);
      counts.set(position, (counts.get(position) ?? 0) + 1);
    }
  }
  return counts;
}
