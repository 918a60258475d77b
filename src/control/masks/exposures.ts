/**
 * Keeps what Strata knows to be exposed out of a masked branch, until a maintainer of the source accepts it by name.
 * Each copy, and each refresh that has something to apply, passes `requireSafe` before it writes.
 *
 * A new rule needs acceptance only once, because it is in force afterwards. Masked values in a kept column are found
 * again by each refresh, so that acceptance is stored with the column's rule.
 */
import { isDeepStrictEqual } from 'node:util';
import { isAccepted, type Risk } from '../../api/access/risks.ts';
import type { MaskRules } from '../../api/masks/rules.ts';
import type { MaskWarning } from '../../api/v2/masks/masks.ts';
import { exposureRisks, rejectProblems, subjectOf } from '../../api/v2/masks/problems.ts';
import { quoteForShell } from '../../base/format.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { largeObjectRisks } from '../branches/source-moments.ts';
import { type Consent, requireAccepted } from '../core/consent.ts';
import { flatRules, type ProposedRule } from '../merge/request-records.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { keptKeys, NO_RULES, searchExposed } from './inspection.ts';
import { keepsAnyWord, lostBlanks, lostMasks } from './lost-masks.ts';
import {
  type AcceptedExposures,
  maskedBranches,
  type MaskParts,
  type Review,
  type SourceState,
  storedReview,
  storedRules,
} from './mask-records.ts';

export interface Publication {
  readonly rules: MaskRules;
  /** True if a caller has sent the rules. `unreviewed` then has those that its file marks for review. */
  readonly isGiven: boolean;
  readonly unreviewed?: readonly ProposedRule[] | undefined;
  /** The state of the source up to which the branch has been searched with these rules, if only changes follow. */
  readonly searchedLsn?: Lsn | undefined;
  /** Absent before the branch is created. */
  readonly branch?: BranchRow;
  readonly consent: Consent;
}

export const REPLACED: Risk = {
  name: 'accept_replaced',
  message:
    'the source was upgraded, copied again or replaced, so a renamed column cannot be recognized: ' +
    'check that each rule "keep" still names the right column',
};

/** Throws if the rules have problems, or risks that are not accepted. Returns the acceptances that must be stored. */
export async function requireSafe(
  parts: MaskParts,
  state: SourceState,
  { rules, isGiven, unreviewed = [], searchedLsn, branch, consent }: Publication,
): Promise<AcceptedExposures> {
  const { metadata } = parts.context;
  const [review, stored] = branch ? [storedReview(metadata, branch.id), storedRules(metadata, branch.id)] : [];
  const lineage = parts.branches.points.lineageOf(state.source);
  const isOtherSource = review === undefined ? branch?.state === 'ready' : review.lineage !== lineage;
  const isComparable = review !== undefined && stored !== undefined && !isOtherSource;
  const earlier = isComparable ? { previousRules: stored, reviewedTables: review.tables } : undefined;
  // An acceptance concerns the whole column.
  const isAccepting = isAccepted(consent.acceptance, REPLACED) || consent.acceptance.accept_exposed !== undefined;
  const sinceLsn = isComparable && !isAccepting ? searchedLsn : undefined;
  const { problems, tables, warnings, replaced = [] } = await searchExposed(parts, state, rules, earlier, sinceLsn);
  rejectProblems([...problems, ...(isGiven ? keptKeys(rules, tables) : [])]);

  const found = [...warnings, ...doubtfulRules(rules, unreviewed)];
  const isSettled = settledTest(metadata, branch?.id, rules);
  // An acceptance does not pass to another column that takes the name.
  const open = found.filter((each) => !isSettled(each) || replaced.some((it) => subjectOf(it) === subjectOf(each)));
  const lost =
    branch?.state === 'ready'
      ? [...lostMasks(stored ?? NO_RULES, rules), ...lostBlanks(review?.tables ?? [], rules)]
      : [];
  const risks: Risk[] = [
    ...(isOtherSource ? [REPLACED] : replaced.map(({ message }) => ({ ...REPLACED, message }))),
    ...lost.map(({ subject, change }) => ({
      name: 'accept_exposed' as const,
      subject,
      message: `the rules can show more of ${subject}: ${change}`,
    })),
    ...exposureRisks(open),
    // What was not searched is not known to be clean.
    ...warnings
      .filter(({ kind }) => kind === 'incomplete')
      .map((each) => ({ name: 'accept_exposed' as const, subject: subjectOf(each), message: each.message })),
    ...momentRisks(parts, state, rules, review),
  ];
  requireAccepted(risks, consent);
  return acceptancesOf(open, rules);
}

/** Returns the risks of kept large objects that the branch has not accepted before. Some last as long as the follow. */
export function momentRisks({ context }: MaskParts, state: SourceState, rules: MaskRules, review?: Review): Risk[] {
  if (!rules.databases.some(({ largeObjects }) => largeObjects === 'keep')) return [];
  const risks = largeObjectRisks(context, state.source.name, state);
  return risks.filter(({ subject }) => !review?.acceptedMoments?.includes(subject!));
}

/** Returns the notes of `strata doctor` on masked branches that have not passed `requireSafe`. */
export function unsearchedAdvice(metadata: Metadata): string[] {
  return maskedBranches(metadata).flatMap(({ branch }) => {
    const project = metadata.byId('projects', branch.project_id)!;
    if (project.deleted_at !== null || branch.state === 'init' || storedReview(metadata, branch.id)?.isSearched)
      return [];
    const hint = `run "strata branches refresh ${quoteForShell(branch.name)} --project ${project.id}"`;
    return `masked branch ${branch.name} of project ${project.name} may have exposed columns: ${hint}`;
  });
}

/**
 * Warns of the rules that are marked for review, and of those that keep any word. The latter count as `exposed`, so
 * that they need acceptance even if they are already in force.
 */
export function doubtfulRules(rules: MaskRules, unreviewed: readonly ProposedRule[]): MaskWarning[] {
  const warning = (kind: MaskWarning['kind'], { database, schema, table, column }: ProposedRule, text: string) => {
    const message = `column ${schema}.${table}.${column} of database ${database} ${text}`;
    return { kind, database, schema, table, column, message };
  };
  const review = 'may show personal data: review its rule, and replace {REVIEW: RULE} with the rule that you want';
  const list =
    'keeps any value that looks like a code, as a name can: ' +
    'delete its rule and run "strata masks suggest --file FILE", which lists the codes';
  return [
    ...unreviewed.map((each) => warning('unreviewed', each, review)),
    ...flatRules(rules).flatMap((each) => (each.rule && keepsAnyWord(each.rule) ? warning('exposed', each, list) : [])),
  ];
}

/** Marks the warnings that the request accepts, or that one of these masked branches has accepted for the same rule. */
export function markAccepted(
  metadata: Metadata,
  warnings: readonly MaskWarning[],
  { rules, consent }: Pick<Publication, 'rules' | 'consent'>,
  branchIds: readonly string[],
): MaskWarning[] {
  const tests = branchIds.map((id) => settledTest(metadata, id, rules));
  return warnings.map((each) => {
    const [risk] = exposureRisks([each]);
    if (risk === undefined) return each;
    return { ...each, accepted: isAccepted(consent.acceptance, risk) || tests.some((isSettled) => isSettled(each)) };
  });
}

export function acceptancesOf(accepted: readonly MaskWarning[], rules: MaskRules): AcceptedExposures {
  const [ruleOf, subjects] = [rulesBySubject(rules), accepted.filter(({ kind }) => kind === 'exposed').map(subjectOf)];
  return Object.fromEntries(subjects.map((subject) => [subject, ruleOf.get(subject)?.rule ?? null]));
}

/** Adds acceptances to those of a branch, and removes those whose column has another rule in `rules`. */
export function withAcceptances(metadata: Metadata, id: string, added: AcceptedExposures, rules: MaskRules) {
  const ruleOf = rulesBySubject(rules);
  const all = Object.entries({ ...storedReview(metadata, id)?.acceptedExposures, ...added });
  const kept = all.filter(
    ([subject, rule]) => !ruleOf.has(subject) || isDeepStrictEqual(ruleOf.get(subject)!.rule, rule),
  );
  return kept.length === 0 ? undefined : Object.fromEntries(kept);
}

/** Returns a function that tells whether a masked branch has accepted a warning for the rule that `rules` have. */
function settledTest(metadata: Metadata, id: string | undefined, rules: MaskRules) {
  const inForce = rulesBySubject((id === undefined ? undefined : storedRules(metadata, id)) ?? NO_RULES);
  const accepted = (id === undefined ? undefined : storedReview(metadata, id)?.acceptedExposures) ?? {};
  const ruleOf = rulesBySubject(rules);
  return (warning: MaskWarning): boolean => {
    const subject = subjectOf(warning);
    const before = warning.kind === 'unreviewed' ? inForce.get(subject)?.rule : accepted[subject];
    return isDeepStrictEqual(before, ruleOf.get(subject)?.rule ?? null);
  };
}

function rulesBySubject(rules: MaskRules): Map<string, ProposedRule> {
  return new Map(flatRules(rules).map((each) => [subjectOf(each), each]));
}
