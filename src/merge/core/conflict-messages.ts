/**
 * The explanations of merge conflicts. The target branch is "ours" and the source branch is "theirs".
 *
 * A conflict's id is a hash that includes its explanation, and resolutions are stored by id. So that rewording a
 * message here changes no id, the hash uses the text in conflict-id-texts.json instead, where {0} is the first
 * argument. Those texts are a stored format: never edit them. They are not shown to users.
 */
import ID_TEXTS from './conflict-id-texts.json' with { type: 'json' };

export interface ConflictMessage {
  readonly message: string;
  /** The text that is hashed in place of `message` to compute the conflict's ID. */
  readonly idText: string;
}

export function conflictMessage<Name extends keyof typeof MESSAGES>(
  name: Name,
  ...values: Parameters<(typeof MESSAGES)[Name]>
): ConflictMessage {
  const format: (...all: string[]) => string = MESSAGES[name];
  const texts: readonly string[] = values;
  return {
    message: format(...texts),
    idText: ID_TEXTS[name].replaceAll(/\{(\d)\}/g, (_, index: string) => texts[Number(index)]!),
  };
}

/** Wraps a message that Strata does not word itself, such as an error from Postgres. */
export function verbatimMessage(message: string): ConflictMessage {
  return { message, idText: message };
}

const MESSAGES = {
  renamedInBoth: (kind: string, action: string) =>
    `this ${kind} was ${action} differently in the two branches: give it the same name in both`,
  nameTaken: (kind: string, name: string) =>
    `one branch renamed this ${kind} to ${name}, but another object already has that name: rename one of them`,
  nameTakenInSchema: (kind: string, schema: string) =>
    `one branch moved this ${kind} to schema ${schema}, but another object there has the same name: rename one of them`,
  createdInBoth: (kind: string) => `${kind}: created in both branches with different definitions`,
  changedInBoth: (kind: string, attribute: string) => `${kind}: changed in both branches (${attribute})`,
  propertyChangedInBoth: (property: string) => `changed in both branches (${property})`,
  changedInTargetDroppedInSource: (kind: string) =>
    `${kind}: changed in the target branch but dropped in the source branch`,
  writtenInTargetDroppedInSource: (kind: string) =>
    `${kind}: dropped in the source branch, but its data changed in the target branch`,
  droppedInTargetChangedInSource: (kind: string) =>
    `${kind}: dropped in the target branch but changed in the source branch`,
  orphanInTarget: (kind: string) => `${kind}: added in the target branch to an object that the source branch dropped`,
  orphanInSource: (kind: string) => `${kind}: added in the source branch to an object that the target branch dropped`,
  inheritedInTarget: () =>
    'the column is inherited in the target branch but local in the source branch: ' +
    "apply the source's change to the target manually first",
  partitionedDifferently: () =>
    'table: partitioned differently in the source branch, which requires a new table: ' +
    'repartition it manually in the target branch first',
  recreationLosesData: (kind: string, sql: string) =>
    `${kind}: the merge would recreate it and lose its data (${sql}): change it manually in the target branch first`,
  statementFailed: (error: string, sql: string) =>
    `${error}: make this change manually in the target branch first: ${sql}`,
  castFailed: (error: string, sql: string) =>
    `${error}: change the type in the target branch first, with a suitable USING clause: ${sql}`,
  noExtensionUpdatePath: () =>
    'extension: no update path from the version in the target branch to the version in the source branch: ' +
    'install the same version in both first',
  convertedInSource: () =>
    'the source branch changed the type and converted the values (for example with USING), ' +
    'and the merge cannot convert values written in the target branch: make the same change in the target first, ' +
    'or resolve with ours if a plain cast is correct',
  convertedInTarget: () =>
    'the target branch changed the type and converted the values (for example with USING), ' +
    'and the merge cannot convert values written in the source branch: make the same change in the source first, ' +
    'or resolve with theirs if a plain cast is correct',
  recreatedInSource: () =>
    'the source branch recreated the column with different values, and the merge cannot convert values written in ' +
    'the target branch: make the same change in the target first, or resolve with ours to keep those ' +
    'values unchanged',
  recreatedInTarget: () =>
    'the target branch recreated the column with different values, and the merge cannot convert values written in ' +
    'the source branch: make the same change in the source first, or resolve with theirs to merge those ' +
    'values unchanged',
  replacedInSource: (added: string) =>
    `a new column replaced this column in the source branch, and the target branch added ${added}: ` +
    'if these are the same column, make the same replacement in the target; otherwise resolve with either side',
  replacedInTarget: (added: string) =>
    `a new column replaced this column in the target branch, and the source branch added ${added}: ` +
    'if these are the same column, make the same replacement in the source; otherwise resolve with either side',
  attributeReturnsEmpty: (attribute: string) =>
    `attribute ${attribute} would be recreated without its values: restore the branch, or resolve with ours ` +
    'to leave it empty',
  attributeRecreated: (attribute: string) =>
    `attribute ${attribute} was dropped and recreated in the source branch: ` +
    'make the same change manually in the target branch first',
  attributesDiffer: (inSource: string, inTarget: string) =>
    `the type has attributes (${inSource}) in the source branch but (${inTarget}) in the target branch: ` +
    'use the same attributes in the same order in both first',
  valuesDoNotFit: (error: string) =>
    `values from the source branch do not fit the column types in the target branch: ${error}: ` +
    'change those values in the source branch, or widen the column in the target branch',
  tableDroppedInTarget: () => 'the table was dropped in the target branch, but its rows changed in the source branch',
  tableNewInSource: () =>
    'the table is new in the source branch, and a cherry-pick does not copy the schema: ' +
    'merge the branch, or create the table in the target branch',
  referencedRowRemoved: (violation: string) =>
    `${violation}: the merge removes that row, so first update or delete the referencing row in the target branch`,
  referencedRowMissing: (violation: string) =>
    `${violation}: first insert or cherry-pick that row in the target branch, or update or delete the referencing ` +
    'row in the source branch',
  versionsDiverge: () =>
    'both branches changed the version, and one of them migrated down or failed: ' +
    'resolve with the side whose version describes the merged schema, or correct it afterwards with migrate force',
  keyDiffers: () => 'the table has a different key in the target branch: use the same key in both branches first',
  columnDroppedInTarget: () =>
    'the column was dropped in the target branch, but its values changed in the source branch',
  renumberedInSource: () =>
    'the renumber rule gave rows from the target branch different ids in the source branch: ' +
    'merge the target into the source first, then merge all of the source into the target',
  renumberedRowsWritten: () =>
    'the merge renumbered rows, and those rows were written afterwards: restore the branch to a point before the merge',
  sumMayBeApplied: () =>
    "cannot apply the sum rule because another merge may already have applied part of the source branch's change: " +
    'resolve with an explicit value',
  sumOfConvertedValues: () =>
    'cannot apply the sum rule because both branches changed the type and converted the values (for example ' +
    'with USING): resolve with a side or an explicit value',
  noKey: () =>
    'the table has no key, so the merge cannot tell which row in the target branch this row replaces: ' +
    'update or delete this row in the source branch, or the row that it conflicts with in the target branch',
  writeSuppressed: () =>
    'an ENABLE ALWAYS trigger or rule on the table prevented the change to this row: ' +
    'disable it in the target branch, or resolve with ours to skip the change',
  verificationFailed: (count: string) =>
    `${count} of the merged rows failed the verification pass: check for an ENABLE ALWAYS trigger that changes them`,
  verificationFailedAt: (count: string, row: string) =>
    `${count} of the merged rows failed the verification pass, for example ${row}: ` +
    'check for an ENABLE ALWAYS trigger that changes them',
  largeObjectCreatedInBoth: (oid: string) =>
    'both branches created a large object with this OID, so rows from one branch would refer to the wrong object: ' +
    'to keep both, give one a new OID in its branch with ' +
    `UPDATE table SET column = lo_from_bytea(0, lo_get(${oid})) WHERE column = ${oid} ` +
    `and SELECT lo_unlink(${oid}); to keep one, resolve this conflict individually`,
  largeObjectRoleMissing: (role: string) =>
    `role ${role} has privileges on merged large objects but does not exist in the target branch: create it first`,
} satisfies Record<keyof typeof ID_TEXTS, (...values: string[]) => string>;
