/**
 * The masking rules that merge requests propose for their new columns. An approval queues them for each masked branch
 * of the target (merge/request-records.ts). The first refresh that finds the column adopts its rule, which for a
 * followed target can be much later. A proposal never replaces a rule.
 */
import { isDeepStrictEqual } from 'node:util';
import type { InspectedTable } from '../../api/masker/masker.ts';
import { copiesOriginals, parseRules, unreviewedRules } from '../../api/masks/rules-document.ts';
import { canReveal, type MaskRules } from '../../api/masks/rules.ts';
import type { MaskWarning } from '../../api/v2/masks/masks.ts';
import { exposureRisks, subjectOf } from '../../api/v2/masks/problems.ts';
import { StrataError } from '../../base/errors.ts';
import { currentConsent, requireAccepted } from '../core/consent.ts';
import {
  flatRules,
  type MergeRequestRow,
  type ProposedRule,
  proposalOf,
  queuedRules,
} from '../merge/request-records.ts';
import { partialRunOf } from '../merge/scripts/script-records.ts';
import { acceptancesOf, doubtfulRules, withAcceptances } from './exposures.ts';
import { inspect, NO_RULES, problemsOf, searchExposed } from './inspection.ts';
import {
  headOfSource,
  maskedBranches,
  type MaskParts,
  type SourceState,
  storedReview,
  storedRules,
  storeRules,
} from './mask-records.ts';

const NEXT_STEP = 'correct them with "strata merge-requests update --masking-rules"';

/** Checks a request's rules against its source branch. Throws if they are invalid, and returns notes for the review. */
export async function reviewProposedRules(parts: MaskParts, request: MergeRequestRow): Promise<string[]> {
  const { context, branches } = parts;
  const { metadata } = context;
  const document = proposalOf(metadata, request.id);
  if (document === undefined && request.script === null) return [];
  const attached = document === undefined ? NO_RULES : parseRules(document);
  const proposed = flatRules(attached);
  const masked = masksOfTarget(parts, request);
  if (masked.length === 0)
    return proposed.length === 0 ? [] : ['the masking rules are unused: nothing masks the target'];
  const headOf = (id: string) => headOfSource(parts, branches.ready(request.project_id, id));
  const source = await headOf(request.source_branch_id);
  const isChecked = proposed.length > 0 && partialRunOf(request) === undefined;
  const existing = isChecked ? await namesIn(parts, await headOf(request.branch_id)) : new Set<string>();
  const notes: string[] = [];
  for (const { branch } of masked) {
    const rules = storedRules(metadata, branch.id) ?? NO_RULES;
    const known = new Map(flatRules(rules).map((each) => [subjectOf(each), each]));
    // The author may attach the team's whole file, with the rules that are already in force or approved.
    const queued = queuedRules(metadata, branch.id).toReversed();
    const approvedFor = (name: string) => known.get(name) ?? queued.find((each) => subjectOf(each) === name);
    const added = proposed.filter((each) => !isDeepStrictEqual(approvedFor(subjectOf(each)), each));
    const names = new Set(added.flatMap((each) => [subjectOf(each), subjectOf({ ...each, column: undefined })]));
    const problems = await problemsOf(parts, source, withRules(rules, [...added, ...queued]));
    const invalid = [
      ...changedOptions(attached, rules),
      ...added.map(subjectOf).flatMap((name) => (known.has(name) || existing.has(name) ? `${name} is not new` : [])),
      ...problems.flatMap((each) => {
        const isOwn = names.has(subjectOf(each)) || !rules.databases.some(({ name }) => name === each.database);
        // The author may not see filters, and cannot propose them.
        return each.kind !== 'missing' && each.is_filter !== true && isOwn ? each.message : [];
      }),
    ];
    if (invalid.length > 0) {
      const heading = `the proposed masking rules cannot apply to ${branch.name}: ${NEXT_STEP}`;
      throw new StrataError('conflict', [heading, ...invalid].join('\n'));
    }
    const missing = problems.filter(({ kind }) => kind === 'missing').map(subjectOf);
    if (missing.length > 0) notes.push(`refreshes of ${branch.name} will stop without rules for ${missing.join(', ')}`);
    const open = added.filter(({ rule }) => rule !== undefined && canReveal(rule)).map(subjectOf);
    if (open.length > 0) notes.push(`the proposed rules can show real values in ${branch.name}: ${open.join(', ')}`);
  }
  const exposures = (await proposedExposures(parts, request)).flatMap(({ warnings }) => warnings);
  return [...notes, ...new Set(exposures.map(({ message }) => message))];
}

/**
 * Throws unless the approval accepts what the proposed rules expose in the request's source branch. The refresh that
 * adopts a rule searches the target's own rows, and does not ask again for what was accepted here.
 */
export async function acceptProposedRules(parts: MaskParts, request: MergeRequestRow): Promise<void> {
  const [{ metadata }, consent] = [parts.context, currentConsent()];
  const all = request.closed_at === null ? await proposedExposures(parts, request) : [];
  requireAccepted(exposureRisks(all.flatMap(({ warnings }) => warnings)), consent);
  for (const { id, rules, warnings } of all) {
    const [stored, review] = [storedRules(metadata, id), storedReview(metadata, id)];
    if (stored === undefined || review === undefined) continue;
    const acceptedExposures = withAcceptances(metadata, id, acceptancesOf(warnings, rules), stored);
    storeRules(metadata, id, stored, { ...review, acceptedExposures });
  }
}

/** Returns the rules that each masked branch would get, and the warnings about those that are new to it. */
async function proposedExposures(parts: MaskParts, request: MergeRequestRow) {
  const { metadata } = parts.context;
  const document = proposalOf(metadata, request.id);
  if (document === undefined) return [];
  const proposed = flatRules(parseRules(document));
  const found: { readonly id: string; readonly rules: MaskRules; readonly warnings: MaskWarning[] }[] = [];
  for (const { branch } of masksOfTarget(parts, request)) {
    const known = withRules(
      storedRules(metadata, branch.id) ?? NO_RULES,
      queuedRules(metadata, branch.id).toReversed(),
    );
    const names = new Set(flatRules(known).map(subjectOf));
    const added = proposed.filter((each) => !names.has(subjectOf(each)));
    if (!added.some(({ rule }) => rule !== undefined && copiesOriginals(rule))) continue;
    const [rules, subjects] = [withRules(known, added), new Set(added.map(subjectOf))];
    const source = await headOfSource(parts, parts.branches.ready(request.project_id, request.source_branch_id));
    const { warnings: searched } = await searchExposed(parts, source, rules);
    const own = [...searched, ...doubtfulRules(rules, unreviewedRules(document))].filter((each) =>
      subjects.has(subjectOf(each)),
    );
    found.push({ id: branch.id, rules, warnings: own });
  }
  return found;
}

function masksOfTarget({ context }: MaskParts, request: MergeRequestRow) {
  const all = maskedBranches(context.metadata, request.project_id);
  return all.filter(({ mask }) => mask.source_branch_id === request.branch_id);
}

/** Adds the queued rules whose columns exist. Call `dequeue` in the transaction that stores the result. */
export async function adoptProposedRules(parts: MaskParts, id: string, state: SourceState, rules: MaskRules) {
  const { metadata } = parts.context;
  const waiting = queuedRules(metadata, id);
  const existing = waiting.length === 0 ? new Set<string>() : await namesIn(parts, state);
  const due = waiting.filter((each) => existing.has(subjectOf(each)));
  const dequeue = (): void => {
    if (due.length === 0) return;
    const left = queuedRules(metadata, id).filter(
      (each) => !due.some((adopted) => subjectOf(adopted) === subjectOf(each)),
    );
    metadata.update('masking_rules', id, { proposed: JSON.stringify(left) });
  };
  return { rules: withRules(rules, due.toReversed()), dequeue };
}

/** A team's whole file repeats the options that are in force. A request cannot change them. */
function changedOptions(attached: MaskRules, rules: MaskRules): string[] {
  const isBlank = (name: string) => rules.databases.find((each) => each.name === name)?.newColumns === 'blank';
  const keys = [
    ...(attached.reference !== undefined && attached.reference !== rules.reference ? ['reference'] : []),
    ...(attached.databases.some(({ name, newColumns }) => newColumns && !isBlank(name)) ? ['new_columns'] : []),
  ];
  const hint = 'remove the key, and ask a maintainer to run "strata branches refresh --rules"';
  return keys.map((key) => `a merge request cannot change "${key}": ${hint}`);
}

/** Adds each rule unless its column or table already has one. */
function withRules(rules: MaskRules, added: readonly ProposedRule[]): MaskRules {
  let { databases } = rules;
  for (const { database, schema, table: name, column, rule } of added) {
    const own = databases.find((each) => each.name === database) ?? { name: database, tables: [] };
    const was = own.tables.find((each) => each.schema === schema && each.name === name);
    if (was && (was.isEmpty || rule === undefined || was.columns.some((each) => each.name === column))) continue;
    const table =
      rule === undefined
        ? { schema, name, isEmpty: true, columns: [] }
        : { schema, name, columns: [...(was?.columns ?? []), { name: column!, rule }] };
    databases = replaced(databases, own, { ...own, tables: replaced(own.tables, was, table) });
  }
  return { ...rules, databases };
}

function replaced<T>(items: readonly T[], old: T | undefined, item: T): T[] {
  return old !== undefined && items.includes(old) ? items.with(items.indexOf(old), item) : [...items, item];
}

async function namesIn(parts: MaskParts, state: SourceState): Promise<Set<string>> {
  const { tables } = await inspect(parts, state);
  const namesOf = ({ database, schema, name: table, columns }: InspectedTable) =>
    [undefined, ...columns.map(({ name }) => name)].map((column) => subjectOf({ database, schema, table, column }));
  return new Set(tables.flatMap(namesOf));
}
