/** Drafts the rules of a migration tool's table. Other tables can have such names too, so the values decide. */
import { blanks } from './attributes.ts';
import type { ColumnEvidence } from './evidence.ts';
import { hasPersonalPart, shareOf } from './sampled-values.ts';
import { type Guess, KEEP, KEPT, type Subject, TEXT_TYPE } from './subject.ts';
import type { Vocabulary } from './vocabulary.ts';

/** Matches a version, a numbered step, a step with a timestamp, a script's file, or a checksum. */
const STEP = /^[vV]?\d[\w.-]*$|^[\w\\.-]*\d{8}[\w.-]*$|^[\w/.:-]+\.(sql|xml|ya?ml|json|[jt]s)$|^(\d:)?[\da-f-]{12,}$/;
const FULL_NAME = /^\p{Lu}\p{Ll}+( \p{Lu}\p{Ll}+){1,2}$/u;
const REMARKS = /^(comments|author|installed_by|lockedby)$/;

/** Returns true unless the table has texts, and none of its columns names the steps of a program. */
export function recordsSteps(columns: readonly ColumnEvidence[], vocabulary: Vocabulary): boolean {
  const texts = columns.filter(({ column, values }) => TEXT_TYPE.test(column.baseType) && values.length > 0);
  const namesSteps = ({ column, values }: ColumnEvidence): boolean =>
    !REMARKS.test(column.name) && shareOf(values, (value) => STEP.test(value) || vocabulary.knows(value)) >= 0.5;
  return texts.length === 0 || texts.some(namesSteps);
}

/** Returns undefined if the column needs the usual draft. */
export function guessMigration(subject: Subject): Guess | undefined {
  const { words, column, values, role, vocabulary } = subject;
  if (/^(logs|error)$/.test(words)) return { rules: blanks(subject), reason: 'errors can quote rows' };
  if (/^(jsonb?|hstore|xml)$/.test(column.baseType)) return undefined;
  if (!TEXT_TYPE.test(column.baseType)) return KEPT;
  const unknown = values.filter((value) => hasPersonalPart(value) || !(STEP.test(value) || vocabulary.knows(value)));
  // Liquibase identifies a step by its ID, author and file.
  const isKey = words === 'author' && role.columnWords.includes('filename');
  const isPersonal = unknown.some((value) => hasPersonalPart(value) || FULL_NAME.test(value));
  if (!isKey && (isPersonal || REMARKS.test(words))) return undefined;
  if (unknown.length === 0 && (values.length > 0 || words.includes('version'))) return KEPT;
  const reason = 'kept, because a migration tool seems to need it; mask it if it can name a person';
  return { rules: [KEEP], reason, risk: 'exposure' };
}
