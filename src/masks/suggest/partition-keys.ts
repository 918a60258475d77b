/** Adapts the rule of a partition key, because a masked value would usually fit no partition. */
import * as names from '../core/column-names.ts';
import { hasPersonalName } from './attributes.ts';
import { type Fact, stringsOf } from './evidence.ts';
import type { Drafted } from './joins.ts';
import { KEEP, TIME_TYPE } from './subject.ts';

const START_OF_MONTH = /^\d{4}-\d\d-01( 00:00:00(\+00)?)?$/;
/** The rules that the draft also chooses without evidence of personal data. */
const CAUTIOUS_KINDS = ['hash', 'text', 'scramble', 'shift', 'cases'];

export function fitPartitions(drafted: Drafted, facts: readonly Fact[]): void {
  const { column, rule, isChecked, isReferenced } = drafted;
  const bounds = facts.flatMap(({ kind, columns, detail }) =>
    kind === 'bounds' && columns.includes(column.name) ? detail : [],
  );
  if (bounds.length === 0 || rule.kind === 'keep') return;
  const decide = (decision: Partial<Drafted>): void => void Object.assign(drafted, decision);
  const words = names.wordsOf(column.name);
  const isFree = !isReferenced && column.references.length === 0;
  const isDate = TIME_TYPE.test(column.baseType);
  const isList = bounds.every((bound) => bound.startsWith('FOR VALUES IN'));
  const dates = bounds.flatMap(stringsOf);
  const isMonthly = isDate && !isList && dates.length > 0 && dates.every((date) => START_OF_MONTH.test(date));
  const isPersonal =
    !CAUTIOUS_KINDS.includes(rule.kind) ||
    hasPersonalName({ words }) ||
    [names.SENSITIVE, names.SECRET].some((pattern) => pattern.test(words));
  if (isFree && isMonthly && !column.isUnique && !isChecked) {
    decide({
      rule: { kind: 'sql', expression: `date_trunc('month', ${column.quotedName})::${column.baseType}` },
      reason: 'a partition key, so only the day is removed; use a constant if the month is personal',
      risk: 'exposure',
    });
  } else if (isFree && !isPersonal && (isList || isDate)) {
    const reason = 'kept, because a masked value would fit no partition; use a constant or SQL if it is personal';
    decide({ rule: KEEP, reason, risk: 'exposure' });
  } else {
    decide({ reason: 'a masked value may fit no partition; use a constant or SQL within the bounds', risk: 'copy' });
  }
}
